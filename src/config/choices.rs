//! Settings that have no safe default in some configurations. A node does not start until its operator has chosen
//! them, and it prints the line to add for each option, for all missing settings at once.

use std::fmt::{self, Write};

use super::{
    Ability, Auth, FullConfig,
    keys::{self, FullKey},
};
use crate::socketio::namespaces::is_namespace_pattern;

/// A question to the operator, and the settings that answer it.
pub(crate) struct Choice {
    pub question: String,
    pub options: Vec<ChoiceOption>,
}

pub(crate) struct ChoiceOption {
    effect: &'static str,
    key: &'static FullKey,
    /// As in a flag.
    value: String,
}

impl ChoiceOption {
    pub fn new(effect: &'static str, setting: &str, value: impl Into<String>) -> Self {
        Self { effect, key: keys::find_full(setting).expect("a setting of the table"), value: value.into() }
    }
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.question)?;
        for ChoiceOption { effect, key, value } in &self.options {
            // An empty variable counts as unset, so a lone comma stands for an empty list.
            let variable = format!("{}={}", key.variable(), if value.is_empty() { "," } else { value });
            write!(f, "\n  {effect}:\n    {}  # --{}={value} or {variable}", key.toml_line(value), key.flag())?;
        }
        Ok(())
    }
}

/// The error of a node that lacks these choices. `notes` are further paragraphs.
pub(crate) fn describe_missing(choices: &[Choice], notes: &[String]) -> String {
    let mut text = "the settings are incomplete. For each question, add one of its lines.\n\n".to_owned();
    for paragraph in choices.iter().map(Choice::to_string).chain(notes.iter().cloned()) {
        _ = write!(text, "{paragraph}\n\n");
    }
    text + "Each line is also shown as a flag and as a variable. Give all nodes the same settings"
}

impl FullConfig {
    /// The missing choices that the settings alone reveal.
    pub(crate) fn missing_choices(&self) -> Vec<Choice> {
        [self.rooms_choice(), self.tenants_choice(), self.issuer_choice(), self.filter_choice()]
            .into_iter()
            .flatten()
            .collect()
    }

    /// What grants a user rights, or `None` if clients are not authenticated.
    fn source_of_rights(&self) -> Option<&'static str> {
        match self.auth? {
            Auth::Open => None,
            Auth::Jwt => Some("token"),
            Auth::Hook => Some("auth hook response"),
        }
    }

    fn rooms_choice(&self) -> Option<Choice> {
        let source = self.source_of_rights().filter(|_| super::is_unset(&self.rights.rooms))?;
        let private =
            "Only those to which your backend has added the user. Members who joined on their own lose access";
        Some(Choice {
            question: format!("Which rooms may a user read and write if the {source} lists none?"),
            options: vec![
                ChoiceOption::new(private, "rights.rooms", ""),
                ChoiceOption::new("Every room, so that none is private", "rights.rooms", "*"),
            ],
        })
    }

    fn tenants_choice(&self) -> Option<Choice> {
        let source = self.source_of_rights().filter(|_| self.rights.namespaces.is_empty())?;
        let (patterns, names): (Vec<_>, Vec<_>) =
            self.namespaces.iter().map(String::as_str).partition(|name| is_namespace_pattern(name));
        let pattern = patterns.first()?;
        // An empty list would allow all namespaces.
        let shared = if names.is_empty() { "/".to_owned() } else { names.join(",") };
        Some(Choice {
            question: format!("Which namespaces of {pattern} may a user connect to if the {source} lists none?"),
            options: vec![
                ChoiceOption::new("None of them", "rights.namespaces", shared),
                ChoiceOption::new("All of them, so that tenants are not separated", "rights.namespaces", "*"),
            ],
        })
    }

    fn issuer_choice(&self) -> Option<Choice> {
        let has_key_url = self.auth == Some(Auth::Jwt) && self.jwt.keys.iter().any(|name| name.contains("://"));
        (has_key_url && self.jwt.issuer.is_empty()).then(|| Choice {
            question: "Who issues your tokens? The keys at a URL may also sign those of other issuers.".to_owned(),
            options: vec![ChoiceOption::new(
                "Replace ISSUER with the iss claim of your tokens",
                "jwt.issuer",
                "ISSUER",
            )],
        })
    }

    /// Edits and reactions also carry a user's text to other members.
    fn filter_choice(&self) -> Option<Choice> {
        let is_listed = |list: &[String], event: &str| list.iter().any(|name| name == event);
        let check = &self.backend.check;
        let is_unchecked = |ability: &Ability| {
            let event = ability.as_str();
            let is_replaced = is_listed(&self.relay, event) || is_listed(&self.backend.forward, event);
            matches!(ability, Ability::Edit | Ability::React) && !is_listed(check, event) && !is_replaced
        };
        let (unchecked, others): (Vec<Ability>, Vec<Ability>) = self.can.iter().copied().partition(is_unchecked);
        if !self.has_chat() || !is_listed(check, "message") || unchecked.is_empty() {
            return None;
        }
        let events: Vec<_> = unchecked.iter().map(|ability| ability.as_str()).collect();
        let all_checked = format!("{},{}", check.join(","), events.join(","));
        Some(Choice {
            question: format!(
                "Your backend checks message, but users could send the same text through {}. What should prevent that? \
                 The line replaces any that you have for its setting.",
                events.join(" or ")
            ),
            options: vec![
                ChoiceOption::new("Your backend checks that too", "backend.check", all_checked),
                ChoiceOption::new("Users cannot do that", "can", super::value::abilities::show(&others)),
            ],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    const JWT: &str = "auth = 'jwt'\njwt.keys = ['a']\n";
    const HOOK: &str = "auth = 'hook'\nhook.url = 'http://a'\n";
    const BACKEND: &str = "auth = 'open'\nbackend.url = 'http://a'\nbackend.secret-file = 'a'\n";

    fn missing(settings: Settings) -> Vec<Choice> {
        settings.explain_full().unwrap().0.missing_choices()
    }

    fn from_file(text: &str) -> Settings {
        Settings::default().file("moim.toml", text).unwrap()
    }

    fn lines(file: &str) -> Vec<String> {
        let options = missing(from_file(file)).into_iter().flat_map(|choice| choice.options);
        options.map(|option| option.key.toml_line(&option.value)).collect()
    }

    #[test]
    fn each_unsafe_combination_offers_its_lines() {
        let rooms = ["rights.rooms = []", r#"rights.rooms = ["*"]"#];
        let tenants = "rights.rooms = []\nnamespaces = ['/all', '/t/{id}']";
        let tenant_lines = [r#"rights.namespaces = ["/all"]"#, r#"rights.namespaces = ["*"]"#];
        for (file, expected) in [
            (JWT.to_owned(), &rooms[..]),
            (HOOK.to_owned(), &rooms),
            (format!("{JWT}{tenants}"), &tenant_lines),
            (format!("{HOOK}{tenants}"), &tenant_lines),
            (
                "auth = 'jwt'\nrights.rooms = []\njwt.keys = ['a', 'https://a']".to_owned(),
                &[r#"jwt.issuer = ["ISSUER"]"#],
            ),
            (
                format!("{BACKEND}backend.check = ['message']"),
                &[r#"backend.check = ["message", "react"]"#, r#"can = ["read"]"#],
            ),
            (
                format!("{BACKEND}backend.check = ['react', 'message']\ncan = ['edit']"),
                &[r#"backend.check = ["react", "message", "edit"]"#, r#"can = ["none"]"#],
            ),
        ] {
            assert_eq!(lines(&file), expected, "{file}");
        }
    }

    #[test]
    fn safe_settings_need_no_choice() {
        for file in [
            "auth = 'open'\nnamespaces = ['/t/{id}']".to_owned(),
            "workers.namespaces = ['*']".to_owned(),
            format!("{JWT}rights.rooms = ['*']"),
            format!("{BACKEND}backend.check = ['join', 'edit']"),
            format!("{BACKEND}backend.check = ['message', 'edit', 'react']\ncan = 'all'"),
            format!("{BACKEND}backend.check = ['message']\nrelay = ['react']"),
        ] {
            assert_eq!(lines(&file), Vec::<String>::new(), "{file}");
        }
    }

    #[test]
    fn every_printed_form_of_an_option_settles_its_question() {
        let file = "auth = 'jwt'\njwt.keys = ['https://a']\nnamespaces = ['/t/{id}']\nbackend.url = 'http://a'\n\
                    backend.secret-file = 'a'\nbackend.check = ['message']";
        let choices = missing(from_file(file));
        assert_eq!(choices.len(), 4);
        let text = describe_missing(&choices, &[]);
        let lines: Vec<_> = text.lines().filter(|line| line.starts_with("    ")).collect();
        assert_eq!(lines.len(), 7, "{text}");
        for line in lines {
            let (flag, variable) = line.split_once("# --").unwrap().1.split_once(" or ").unwrap();
            let (flag, flag_value) = flag.split_once('=').unwrap();
            let key = keys::FULL_KEYS.iter().find(|key| key.flag() == flag).unwrap();
            let (name, value) = variable.split_once('=').unwrap();
            for settings in [
                from_file(file).file("added.toml", line),
                from_file(file).full_flags([(key, flag_value.to_owned())]),
                from_file(file).environment([(name.to_owned(), value.to_owned())]),
            ] {
                assert_eq!(missing(settings.unwrap()).len(), 3, "{line}");
            }
        }
    }
}
