//! Tests for reading, parsing and validating settings.

use super::{
    keys::{FULL_KEYS, FullKey, KEYS, Key},
    *,
};

fn non_default_value(key: &FullKey) -> &'static str {
    match key.name {
        "client" | "admin" | "peer" => "127.0.0.1:4",
        "advertise-admin" | "advertise-peer" => "node1:3200",
        "join" => "a:1,b:2",
        "expect" => "1",
        "cluster-secret-file" => "old,new",
        "auth" => "open",
        "can" => "edit,direct",
        "namespaces" => "/a,/t/{tenant}/chat",
        "origins" => "https://chat.example,http://localhost:5173",
        "trusted-proxies" => "10.0.0.0/8,192.0.2.1,2001:db8::/32",
        "backend.url" | "webhook.url" => "https://app.example/chat",
        "backend.check" | "webhook.events" => "message",
        "session.ttl" => "300s",
        "node.timeout" => "4s",
        "drain.deadline" => "99s",
        "log.filter" => "warn,moim=debug",
        "webhook.backlog" => "1GiB",
        "log.format" => "json",
        "text-type" => "any",
        _ => match key.kind {
            "TIME" => "9s",
            "SIZE" => "72KiB",
            "N" => "77",
            "PERCENT" => "85%",
            "true|false" => "true",
            _ => "word",
        },
    }
}

/// Settings that satisfy every dependency, so that any other key can be set on its own.
fn base_settings() -> Settings {
    let tls = ["tls", "admin-tls", "peer-tls"].map(|name| format!("[{name}]\ncert = \"a\"\nkey = \"a\"\n")).concat();
    let text = format!("cluster-secret-file = \"a\"\ntrusted-proxies = [\"192.0.2.1\"]\n{tls}ca = \"a\"\n");
    let backend = "[backend]\nurl = 'http://a'\ncheck = ['join']\nsecret-file = 'a'\n[webhook]\nurl = 'http://a'\n";
    Settings::default().file("beside.toml", &(text + backend)).expect("valid")
}

fn toml_for_setting(key: &FullKey, text: &str) -> String {
    let value = if key.many {
        format!("[{}]", text.split(',').map(|item| format!("\"{item}\"")).collect::<Vec<_>>().join(", "))
    } else {
        format!("\"{text}\"")
    };
    match key.name.split_once('.') {
        Some((section, name)) => format!("[{section}]\n{name} = {value}\n"),
        None => format!("{} = {value}\n", key.name),
    }
}

fn setting_key(name: &str) -> &'static Key {
    keys::find(name).unwrap_or_else(|_| panic!("{name} is a key"))
}

fn config_from_flags<const N: usize>(given: [(&str, &str); N]) -> Result<Config, Problem> {
    Settings::default().flags(given.map(|(name, text)| (setting_key(name), text.to_string())))?.finish()
}

fn config_error_for_flags<const N: usize>(given: [(&str, &str); N]) -> String {
    config_from_flags(given).expect_err("must be refused").to_string()
}

#[test]
fn defaults_are_complete_and_valid() {
    let config = Settings::default().finish().expect("defaults are a valid configuration");
    assert_eq!(config.session.ttl, Duration::from_secs(120));
    assert_eq!(config.expect, Some(1));
    assert!(!config.name.is_empty());
    assert_eq!(config.limits.queue_bytes, 1 << 20);
}

fn base_settings_for(key: &FullKey) -> Settings {
    match key.name {
        "node.take-votes" => base_settings().file("group.toml", "join = ['a:1']\nhistory.grace = '1d'").unwrap(),
        _ => base_settings(),
    }
}

fn settings_with_file(key: &FullKey, text: &str) -> Settings {
    base_settings_for(key).file("moim.toml", &toml_for_setting(key, text)).expect(key.name)
}

fn value_and_origin(key: &FullKey, settings: Settings) -> (String, Origin) {
    let (config, origins) = settings.explain_full().expect(key.name);
    let (_, origin) = origins.into_iter().find(|(other, _)| other.name == key.name).expect("every key has an origin");
    ((key.show)(&config), origin)
}

#[test]
fn every_key_is_set_from_every_source() {
    for key in FULL_KEYS {
        let text = non_default_value(key);
        let mut config = FullConfig::default();
        assert_ne!(text, (key.show)(&config), "{}", key.name);
        (key.set)(&mut config, text).expect(key.name);
        let expected = (key.show)(&config);

        let (from_file, _) = value_and_origin(key, settings_with_file(key, text));
        assert_eq!(from_file, expected, "file: {}", key.name);

        let by_environment = base_settings_for(key).environment([(key.variable(), text.to_string())]).expect(key.name);
        assert_eq!(value_and_origin(key, by_environment), (expected.clone(), Origin::Variable(key.variable())));

        let by_flag = base_settings_for(key).full_flags([(key, text.to_string())]).expect(key.name);
        let (from_flag, _) = value_and_origin(key, by_flag);
        assert_eq!(from_flag, expected);
    }
}

/// The earlier sources change each setting, and the last one sets it back to its default, if it has one.
#[test]
fn later_sources_override_earlier_ones() {
    for key in FULL_KEYS {
        let default = (key.show)(&FullConfig::default());
        if default.is_empty() {
            continue;
        }
        let changed = non_default_value(key);
        let variable = |text: &str| [(key.variable(), text.to_string())];

        let over_file = settings_with_file(key, changed).environment(variable(&default)).expect(key.name);
        let (restored, _) = value_and_origin(key, over_file);
        assert_eq!(restored, default, "environment over file: {}", key.name);

        let file_and_environment = settings_with_file(key, changed).environment(variable(changed)).expect(key.name);
        let over_both = file_and_environment.full_flags([(key, default.clone())]).expect(key.name);
        assert_eq!(value_and_origin(key, over_both), (default, Origin::Flag(format!("--{}", key.flag()))));
    }
}

#[test]
fn plain_config_refuses_backend_settings_instead_of_dropping_them() {
    assert!(base_settings().finish().unwrap_err().to_string().contains("cannot use backend.url"));
}

#[test]
fn backend_settings_round_trip_through_their_written_form() {
    let (config, _) = base_settings().explain_full().unwrap();
    assert_eq!(FullConfig::read_back(&config.written()), Ok(config));
}

fn config_error_for_file(text: &str) -> String {
    Settings::default().file("moim.toml", text).err().expect("must be refused").to_string()
}

#[test]
fn unknown_key_error_has_its_location_and_a_suggestion() {
    let error = config_error_for_file("name = \"a\"\n\n[drain]\n  windw = \"3s\"\n");
    assert_eq!(error, "moim.toml:4:3: unknown setting \"drain.windw\"; did you mean \"drain.window\"?");
    for (text, suggestion) in [
        ("[drains]\nwindow = \"3s\"\n", "did you mean \"drain.window\""),
        ("AUTH = \"open\"", "did you mean \"auth\"?"),
        ("[workers]\nhistory.ttl = \"1d\"", "\"history.ttl\"? Its line must be above the first"),
        ("[log]\nlevel = \"debug\"", "did you mean \"log.filter\"?"),
    ] {
        let error = config_error_for_file(text);
        assert!(error.contains(suggestion), "{error}");
    }
}

#[test]
fn invalid_value_in_a_file_is_explained() {
    let error = config_error_for_file("[drain]\nwindow = \"soon\"\n");
    assert!(error.starts_with("moim.toml:2:10: drain.window: \"soon\" is not a duration"), "{error}");
    assert!(config_error_for_file("expect = true").contains("expected N, found boolean"));
}

#[test]
fn toml_syntax_error_has_its_line() {
    let error = config_error_for_file("[drain\n");
    assert!(error.starts_with("moim.toml:1:"), "{error}");
}

#[test]
fn path_is_normalized_or_refused_with_the_cause() {
    for (text, path) in [("/ws", "/ws"), ("/ws/", "/ws"), ("ws", "/ws"), ("/v1/socket.io/", "/v1/socket.io"), ("/", "")]
    {
        assert_eq!(value::url_path::parse(text).as_deref(), Ok(path));
        assert_eq!(value::url_path::parse(&value::url_path::show(path)).as_deref(), Ok(path));
    }
    for (text, cause) in [
        ("", "is empty"),
        ("https://app.example/ws", "is a whole URL"),
        ("/ws?a=1", "has a query"),
        ("/ws#a", "has a fragment"),
        ("/my ws", "has the character ' '"),
        ("//ws", "has an empty segment"),
        ("/a/../ws", "has an empty segment"),
        ("/readyz/", "is the path of a health probe"),
    ] {
        let error = value::url_path::parse(text).expect_err(text);
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn unknown_variable_gets_a_suggestion_and_unrelated_ones_are_ignored() {
    let environment = |name: &str| Settings::default().environment([(name.to_string(), "1".to_string())]);
    let error = environment("MOIM_SESION_TTL").err().expect("must be refused").to_string();
    assert!(error.contains("MOIM_SESSION_TTL"), "{error}");
    let error = environment("MOIM_LOG").err().expect("must be refused").to_string();
    assert!(error.contains("did you mean MOIM_LOG_FILTER?"), "{error}");
    for unrelated in ["HOME", "MOIM_SERVICE_HOST", "MOIM_PORT", "MOIM_PORT_3000_TCP_ADDR", "MOIM_CONFIG", "MOIM_BIN"] {
        assert!(environment(unrelated).is_ok(), "{unrelated}");
    }
}

#[test]
fn quotes_and_line_ends_are_stripped_from_variables() {
    for text in ["\"a:1,b:2\"", "'a:1,b:2'\r", " a:1,b:2 "] {
        let settings = Settings::default().environment([("MOIM_JOIN".to_owned(), text.to_owned())]).expect(text);
        assert_eq!(settings.finish().expect(text).join, ["a:1", "b:2"]);
    }
}

#[test]
fn conflicting_timeouts_are_refused_with_a_remedy() {
    // The defaults are node.isolation = 10s, drain.delay = 1s and drain.deadline = 30s.
    assert!(config_error_for_flags([("session.ttl", "29s")]).contains("set it to 30s or more"));
    assert!(config_from_flags([("session.ttl", "30s")]).is_ok());
    assert!(config_error_for_flags([("node.timeout", "10s")]).contains("node.isolation"));
    assert!(config_error_for_flags([("drain.window", "29s")]).contains("shorter than drain.deadline"));
    assert!(config_from_flags([("drain.window", "28s")]).is_ok());
}

#[test]
fn reachable_peer_address_needs_a_secret_and_an_address_to_advertise() {
    assert!(config_error_for_flags([("peer", "10.0.0.1:3200")]).contains("--cluster-secret-file"));
    assert!(config_from_flags([("peer", "10.0.0.1:3200"), ("cluster-secret-file", "secret")]).is_ok());
    assert!(
        config_error_for_flags([("peer", "0.0.0.0:3200"), ("cluster-secret-file", "secret")])
            .contains("--advertise-peer")
    );
}

#[test]
fn expect_must_be_positive_and_match_the_join_list() {
    assert!(config_error_for_flags([("expect", "3")]).contains("--join"));
    assert!(config_error_for_flags([("expect", "0")]).contains("leave it out"));
    assert!(config_error_for_flags([("expect", "3"), ("join", "a:1")]).contains("list all nodes"));
    assert!(config_from_flags([("expect", "3"), ("join", "a:1,b:1")]).is_ok());
}

#[test]
fn admin_address_needs_its_own_port_and_tokens_unless_it_is_loopback() {
    assert!(config_error_for_flags([("admin", "127.0.0.1:3200")]).contains("port 3200"));
    assert!(config_error_for_flags([("admin", "0.0.0.0:3100")]).contains("--admin-tokens-file"));
    assert!(config_from_flags([("admin", "0.0.0.0:3100"), ("admin-tokens-file", "operators")]).is_ok());
    assert!(config_from_flags([("admin", "[::1]:3100")]).is_ok());
}

#[test]
fn send_queue_must_hold_one_message() {
    assert!(config_error_for_flags([("limits.queue-bytes", "1KiB")]).contains("limits.text"));
}

#[test]
fn namespace_must_begin_with_a_slash() {
    assert!(config_error_for_flags([("namespaces", "chat")]).contains("must begin with"));
}

#[test]
fn jwt_auth_needs_keys() {
    assert!(config_error_for_flags([("auth", "jwt")]).contains("--jwt-keys"));
    let keys = ("jwt.keys", "a,b");
    assert_eq!(config_from_flags([("auth", "jwt"), keys]).expect("valid").jwt.keys, ["a", "b"]);
}

#[test]
fn toml_boolean_is_accepted_only_for_a_switch() {
    let file = |text: &str| Settings::default().file("moim.toml", text).and_then(Settings::finish);
    assert!(file("[jwt]\nguests = true").expect("valid").jwt.guests);
    assert!(file("[jwt]\nguests = \"yes\"").expect_err("not a boolean").to_string().contains("neither true nor false"));
    assert!(file("[jwt]\nleeway = true").is_err());
}

#[test]
fn invalid_proxy_and_tls_settings_are_refused() {
    assert!(config_error_for_flags([("tls.cert", "a")]).contains("tls.key"));
    assert!(config_error_for_flags([("proxy-protocol", "true")]).contains("--trusted-proxies"));
    assert!(config_from_flags([("proxy-protocol", "true"), ("trusted-proxies", "10.0.0.0/8")]).is_ok());
    assert!(config_error_for_flags([("trusted-proxies", "10.0.0.0/33")]).contains("write one like 10.0.0.0/8"));
    assert!(config_error_for_flags([("forwarded-header", "x forwarded")]).contains("not a valid header name"));
}

#[test]
fn text_limit_cannot_exceed_what_the_log_accepts() {
    let text = |size| [("limits.text", size), ("limits.queue-bytes", "4MiB")];
    let longest = value::bytes::show(&moim_raft::propose::TEXT_BYTES_MAX);
    assert!(config_from_flags(text(&longest)).is_ok());
    assert!(config_error_for_flags(text("1MiB")).contains(&longest));
}

#[test]
fn zero_timeout_is_refused() {
    for key in ["node.timeout", "ping.interval", "ping.timeout"] {
        assert!(config_error_for_flags([(key, "0s")]).contains(&format!("{key} must be longer than 0s")), "{key}");
        assert!(config_from_flags([(key, "1ms")]).is_ok(), "{key}");
    }
}

#[test]
fn zero_sessions_per_user_is_refused() {
    assert!(config_error_for_flags([("limits.sessions-per-user", "0")]).contains("nobody could connect"));
}

#[test]
fn malformed_namespace_list_is_refused() {
    for namespaces in ["chat", "/t/{", "/t/{a},/t/{b}", ","] {
        assert!(config_error_for_flags([("namespaces", namespaces)]).starts_with("namespaces"), "{namespaces}");
    }
}

#[test]
fn out_of_range_disk_thresholds_are_refused() {
    assert!(config_error_for_flags([("disk.warn", "95%")]).contains("disk.stop (90%)"));
    assert!(config_error_for_flags([("disk.stop", "100")]).contains("10% to 99%"));
}

#[test]
fn typographic_quotes_and_spaces_get_a_hint() {
    let curly_quotes = config_error_for_file("\n[log]\nfilter = \u{201c}info\u{201d}");
    assert!(curly_quotes.ends_with("curly quotes, write straight ones (\")"));
    assert!(config_error_for_file("name\u{a0}= \"a\"").ends_with("no-break space, write an ordinary one"));
    assert!(!config_error_for_file("name = a").contains("this line"));
}

#[test]
fn events_that_moim_or_socket_io_sends_are_not_relayed() {
    // These `moim:` names were reserved only in later versions, so a cluster that relays them must still start.
    assert!(config_from_flags([("relay", "cursor,reaction,enter,deleted,moim:error,moim:members,moim:token")]).is_ok());
    for taken in ["ready", "joined", "moim:drain", "disconnect", "message", "history", "typing"] {
        assert!(
            config_error_for_flags([("relay", &format!("cursor,{taken}"))]).contains(&format!("\"{taken}\"")),
            "{taken}"
        );
    }
}

#[test]
fn empty_join_flag_is_refused() {
    for nobody in ["", " ", ","] {
        assert!(
            config_error_for_flags([("join", nobody)]).starts_with("--join lists no nodes to join: "),
            "{nobody:?}"
        );
    }
}

#[test]
fn empty_join_variable_counts_as_unset_but_an_empty_list_is_refused() {
    let file = || Settings::default().file("moim.toml", "join = [\"a:1\"]").expect("valid");
    let variable = |text: &str| [("MOIM_JOIN".to_owned(), text.to_owned())];
    let unset = file().environment(variable("")).expect("as if it were not there").finish().expect("valid");
    assert_eq!(unset.join, ["a:1"]);
    let error = file().environment(variable(",")).expect("a list").finish().expect_err("must be refused").to_string();
    assert!(error.starts_with("environment MOIM_JOIN lists no nodes"), "{error}");
}

/// A file shared by all machines may contain an empty list.
#[test]
fn empty_join_list_in_a_file_forms_a_single_node_cluster() {
    assert_eq!(
        Settings::default().file("moim.toml", "join = []").expect("valid").finish().expect("valid").expect,
        Some(1)
    );
}

#[test]
fn join_without_expect_never_forms_a_cluster() {
    assert_eq!(config_from_flags([("join", "a:1")]).expect("valid").expect, None);
}

#[test]
fn durations_are_parsed_and_shown() {
    for (text, ms) in [("500ms", 500), ("2m", 120_000), ("7d", 604_800_000), ("0s", 0)] {
        let value = value::duration::parse(text).expect(text);
        assert_eq!(value, Duration::from_millis(ms));
        assert_eq!(value::duration::show(&value), text);
    }
    for (text, seconds) in
        [("1w", 604_800), ("2 weeks", 1_209_600), ("7 days", 604_800), ("1h30m", 5_400), ("5min 1s", 301)]
    {
        assert_eq!(value::duration::parse(text), Ok(Duration::from_secs(seconds)), "{text}");
    }
    for wrong in
        ["", " ", "5", "5 5s", "-1s", "1.5s", "s", "1h30", "1M", "99999999999999999999s", "18446744073709551615d"]
    {
        assert!(value::duration::parse(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn sizes_are_parsed_and_shown() {
    for (text, bytes) in [("4MiB", 4 << 20), ("64KiB", 64 << 10), ("7B", 7)] {
        assert_eq!(value::bytes::parse(text), Ok(bytes));
        assert_eq!(value::bytes::show(&bytes), text);
    }
    for (text, bytes) in [("4MB", 4_000_000), ("64 kib", 64 << 10), ("1gb", 1_000_000_000), ("9", 9)] {
        assert_eq!(value::bytes::parse(text), Ok(bytes), "{text}");
    }
    for wrong in ["", "4M", "MiB", "-1", "4.5MB", "99999999999GiB"] {
        assert!(value::bytes::parse(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn node_name_that_is_unsafe_in_a_shell_is_refused() {
    for wrong in ["a;b", "-a", "a b", "$(x)"] {
        assert!(value::name::parse(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn nodes_on_one_host_get_distinct_default_names() {
    let name = |client: &str| config_from_flags([("client", client)]).unwrap().name;
    assert_eq!(name("127.0.0.1:3001"), format!("{}-3001", name("0.0.0.0:3000")));
    assert_eq!(config_from_flags([("name", "a"), ("client", "127.0.0.1:3001")]).unwrap().name, "a");
}

#[test]
fn address_setting_accepts_a_url_scheme() {
    let config = config_from_flags([("join", "http://127.0.0.1:1,tcp://b:2/"), ("expect", "2")]).expect("valid");
    assert_eq!(config.join, ["127.0.0.1:1", "b:2"]);
    for wrong in ["http://a", "a/b:1", "://:1", "a b:1"] {
        assert!(config_error_for_flags([("join", wrong)]).contains("not in the form HOST:PORT"), "{wrong}");
    }
}

#[test]
fn log_level_synonyms_are_accepted_and_typos_refused() {
    let filter = |text| config_from_flags([("log.filter", text)]).map(|config| config.log.filter);
    assert_eq!(filter("Warning").as_deref(), Ok("warn"));
    assert_eq!(filter("moim=verbose, err").as_deref(), Ok("moim=debug,error"));
    assert_eq!(filter("warn,moim::node::drain=trace").as_deref(), Ok("warn,moim::node::drain=trace"));
    assert!(config_error_for_flags([("log.filter", "moim=loud")]).contains("not a filter"));
    for (wrong, level) in [("inof", "info"), ("warn, debugg", "debug"), ("Eror", "error")] {
        assert!(config_error_for_flags([("log.filter", wrong)]).contains(&format!("did you mean {level}?")), "{wrong}");
    }
    for module in ["moim", "hyper", "tower", "openraft", "off", "3"] {
        assert_eq!(filter(module).as_deref(), Ok(module));
    }
}

#[test]
fn empty_variable_of_an_access_setting_is_refused() {
    let empty = |name: &str| Settings::default().environment([(name.to_owned(), String::new())]).err();
    for guard in ["MOIM_JWT_ISSUER", "MOIM_ORIGINS", "MOIM_RIGHTS_ROOMS", "MOIM_PEER_TLS_CA", "MOIM_BACKEND_CHECK"] {
        assert!(empty(guard).is_some_and(|why| why.to_string().starts_with(&format!("{guard} is empty"))), "{guard}");
    }
    assert_eq!(empty("MOIM_HISTORY_TTL"), None);
}

/// Commands read the same variable to find the nodes.
#[test]
fn admin_variable_meant_for_the_cli_is_ignored() {
    let admin = |text: &str| {
        let settings = Settings::default().environment([("MOIM_ADMIN".to_owned(), text.to_owned())]);
        settings.and_then(Settings::finish).map(|config| config.admin.to_string())
    };
    for cli_target in ["https://10.0.0.1:3100", "node1:3100", "127.0.0.1:3100,127.0.0.1:3101"] {
        assert_eq!(admin(cli_target).as_deref(), Ok("127.0.0.1:3100"), "{cli_target}");
    }
    assert_eq!(admin("127.0.0.1:3105").as_deref(), Ok("127.0.0.1:3105"));
    assert!(admin("127.0.0.1:310O").is_err(), "a typo (the letter O) is refused rather than ignored");
}

#[test]
fn settings_round_trip_through_their_written_form() {
    let given = [
        ("auth", "hook"),
        ("hook.url", "http://127.0.0.1:5000/user"),
        ("join", "a:3200,b:3200"),
        ("expect", "3"),
        ("origins", "https://a.example,https://b.example"),
        ("rights.rooms", ""),
        ("trusted-proxies", "10.0.0.0/8"),
        ("history.ttl", "90m"),
        ("limits.text", "7KiB"),
        ("disk.warn", "70%"),
    ];
    let given = config_from_flags(given).expect("valid");
    for config in [given, config_from_flags([]).expect("valid")] {
        assert_eq!(Config::read_back(&config.written()), Ok(config));
    }
}

#[test]
fn risky_settings_cause_warnings() {
    let warnings = |settings: [(&str, &str); 3]| config_from_flags(settings).expect("valid").warnings();
    let hook = |url, proxies| warnings([("auth", "hook"), ("hook.url", url), ("trusted-proxies", proxies)]);
    assert_eq!(hook("https://app.example/user", "10.0.0.0/8"), Vec::<String>::new());
    assert_eq!(hook("http://127.0.0.1:5000/user", "10.0.0.0/8"), Vec::<String>::new());
    let hook_warnings = hook("http://app.example/user", "0.0.0.0/0");
    assert!(
        hook_warnings[0].contains("trusted-proxies = 0.0.0.0/0")
            && hook_warnings[1].contains("app.example in clear text"),
        "{hook_warnings:?}"
    );
}

#[test]
fn hook_url_with_an_invalid_port_is_refused() {
    assert!(
        config_error_for_flags([("auth", "hook"), ("hook.url", "http://app.example:99999/")]).contains("up to 65535")
    );
}

#[test]
fn zero_limit_is_refused_instead_of_meaning_unlimited() {
    for (name, zero) in
        [("history.size", "0"), ("history.ttl", "0s"), ("limits.text", "0"), ("limits.rooms-per-user", "0")]
    {
        assert!(config_error_for_flags([(name, zero)]).contains("no limit"), "{name}");
    }
}

#[test]
fn peer_tls_needs_certificate_key_and_cluster_secret() {
    assert!(
        config_error_for_flags([("peer-tls.cert", "a")])
            .contains("peer-tls.cert and peer-tls.key must be set together")
    );
    assert!(config_error_for_flags([("peer-tls.ca", "a")]).contains("this one needs its own too"));
    assert!(config_error_for_flags([("peer-tls.names", "a")]).contains("requires peer-tls.ca"));
    assert!(config_error_for_flags([("peer-tls.cert", "a"), ("peer-tls.key", "a")]).contains("--cluster-secret-file"));
}

fn unchecked_config_with_flag(name: &str, text: &str) -> Result<Config, Problem> {
    Settings::default().flags([(keys::find(name).expect("a key"), text.to_owned())])?.into_unchecked()?.into_base()
}

#[test]
fn values_are_accepted_as_people_type_them() {
    for (name, typed, meant) in [
        ("client", "7690", "0.0.0.0:7690"),
        ("client", ":7690", "0.0.0.0:7690"),
        ("client", "localhost:7690", "127.0.0.1:7690"),
        ("client", "[::1]:7690", "[::1]:7690"),
        ("admin", "7691", "127.0.0.1:7691"),
        ("peer", "7692", "127.0.0.1:7692"),
        ("can", "all", "edit,delete,react,read,direct,receipts"),
        ("relay", "[]", ""),
        ("join", "[::1]:3200", "[::1]:3200"),
        ("rights.rooms", "[a],[b]", "[a],[b]"),
        ("rights.rooms", "[a b],", "[a b]"),
    ] {
        assert_eq!(unchecked_config_with_flag(name, typed).expect(typed).written()[name], meant);
    }
}

#[test]
fn invalid_listen_addresses_are_refused() {
    for typed in ["", "70000", "localhost", "::1", "chat.example:3000"] {
        assert!(unchecked_config_with_flag("client", typed).is_err(), "{typed}");
    }
    assert!(unchecked_config_with_flag("admin", ":3100").is_err(), "only the client address may have an empty host");
}

#[test]
fn list_in_brackets_is_refused_from_every_source() {
    for key in KEYS.iter().filter(|key| key.many) {
        for typed in ["[a b-*]", r#"["a", "b-*"]"#, "[a,b-*]"] {
            let problems = [
                unchecked_config_with_flag(key.name, typed).err(),
                Settings::default().environment([(key.variable(), typed.to_owned())]).err(),
                Settings::default().file("moim.toml", &format!("{} = '{typed}'", key.name)).err(),
            ];
            for problem in problems.map(|problem| problem.expect(key.name).to_string()) {
                assert!(problem.contains(r#"use only commas: "a,b-*""#), "{problem}");
            }
        }
    }
    assert!(unchecked_config_with_flag("rights.namespaces", "[]").is_err(), "an empty list would allow all");
}

#[test]
fn name_in_brackets_is_kept_in_an_array_and_in_an_upgrade() {
    let settings = Settings::default().file("moim.toml", r#"rights.rooms = ["[a b]"]"#);
    let config = settings.and_then(Settings::into_unchecked).expect("valid");
    assert_eq!(Config::read_back(&config.written()).expect("valid").rights.rooms, ["[a b]"]);
}

#[test]
fn one_word_in_brackets_is_a_name_with_a_warning() {
    let config = unchecked_config_with_flag("rights.rooms", "[ops]").expect("valid");
    assert_eq!(config.rights.rooms, ["[ops]"]);
    assert!(config.warnings().concat().contains("the brackets of [ops]"));
}
