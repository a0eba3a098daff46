//! Checks the layers of both crates: a module may use only those below it, both at the top level and inside the large
//! directories.
//!
//! Using a higher layer creates a cycle, after which neither module can be understood or tested alone. To fix one, move
//! what both need into the lower layer.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Each directory with its modules, lowest layer first.
const MODULE_LAYER_ORDER: &[(&str, &str)] = &[
    (
        "src",
        "json limits tls http_client packet workarounds client peer socketio protocol config backend auth observe \
         deploy session workers chat handlers node web admin server cli aliases",
    ),
    ("src/chat", "budget read_queue wire delivery app request connect external owner"),
    (
        "src/session",
        "random_ids pid_hashes connect_error refusals offsets socket_rooms seat backpressure effect_consumer clients lost_sessions connect_rate \
         transport_loss_cause resume resume_barrier inherited_seats connect namespace_registration owner graceful_close upgrade",
    ),
    (
        "src/workers",
        "npm program namespaces status message operator_request frame stop_log socket_table unhandled_events \
         worker_clock fence_probes input_queue link router_node router socket_handlers connection \
         first_request recovery connect upgrade owner",
    ),
    ("src/admin", "common peers export_format rooms users events storage monitoring nodes api_description routes port"),
    ("src/admin/peers", "bulk_writes removal_barrier node_reports local_actions worker_sockets peer_requests"),
    (
        "src/client",
        "pending_work_tracker protocol_mismatch_warnings address rate_limit address_limit polling_id request gzip library_quirks admission transport \
         credentials refusal_backoff refusal_holds proxy engineio accept",
    ),
    (
        "src/socketio",
        "namespaces queue_limit server_side_handlers socket_state socket_disconnect adapter socket_sink service",
    ),
    (
        "raft/src",
        "shell tick store_thread resolver user_file error codec level raft command access fail wire observe disk keys net state events propose \
         machine cluster store backup internal golden aliases",
    ),
    ("raft/src/net", "transport protocol local connect rpc replication listener"),
    (
        "raft/src/state",
        "name_set running_count cluster session room read listing namespace_counts message user record_import replay \
         dispatch command_cost command_events full_disk",
    ),
];
const MODULES_ABOVE_ALL_LAYERS: [&str; 5] = ["lib", "main", "examples", "docs", "build"];

/// A path from the root of its crate, such as `["chat", "wire", "payload"]`.
type ModulePath = Vec<String>;

#[test]
fn no_module_imports_from_a_higher_layer() {
    let mut violations = Vec::new();
    for (directory, order) in MODULE_LAYER_ORDER {
        let layers = DirectoryModuleLayers::from_root_module(directory, order);
        for_each_source_file(Path::new(directory), &mut |file, text| {
            let module = module_path_of_file(file);
            let Some(file_layer) = layers.layer_of(&module) else { return };
            let is_upward = |path: &ModulePath| {
                // Importing the whole directory would expose every layer under a name that this check cannot follow.
                let is_whole_directory = *path == layers.module;
                is_whole_directory || layers.layer_of(path).is_some_and(|layer| layer > file_layer)
            };
            let upward = used_module_paths(text, &module).into_iter().filter(is_upward);
            violations.extend(upward.map(|path| format!("{} uses {}", file.display(), path.join("::"))));
        });
    }
    assert_eq!(violations, [""; 0], "see MODULE_LAYER_ORDER in tests/program/layers.rs");
}

#[test]
fn each_module_has_a_layer() {
    for (directory, order) in MODULE_LAYER_ORDER {
        let paths = fs::read_dir(directory).expect(directory).map(|entry| entry.expect(directory).path());
        let is_directory_or_rust_file = |path: &PathBuf| path.extension().is_none_or(|extension| extension == "rs");
        let sources = paths.filter(is_directory_or_rust_file);
        let mut found: Vec<_> = sources.map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned()).collect();
        found.retain(|module| !MODULES_ABOVE_ALL_LAYERS.contains(&module.as_str()));
        found.sort();
        found.dedup();
        let mut listed: Vec<_> = order.split_whitespace().collect();
        listed.sort();
        assert_eq!(found, listed, "{directory} differs from MODULE_LAYER_ORDER in tests/program/layers.rs");
    }
}

#[test]
fn lib_rs_lists_the_internal_modules_by_layer() {
    let source = fs::read_to_string("src/lib.rs").unwrap();
    let section =
        source.split("\n\n// ").find(|section| section.starts_with("Internals")).expect("the section's heading");
    let declared: Vec<_> = section.lines().filter_map(|line| line.split_once("mod ")?.1.strip_suffix(';')).collect();
    let (_, order) = MODULE_LAYER_ORDER[0];
    let in_other_sections = ["config", "handlers", "server", "aliases"];
    let expected: Vec<_> = order.split_whitespace().filter(|module| !in_other_sections.contains(module)).collect();
    assert_eq!(declared, expected);
}

#[test]
fn layer_check_parses_every_form_of_use_statement() {
    let text = "use crate::{\n    admin::{self, Role as Other},\n    node::Node,\n};\n\
                use super::super::wire::*;\n\
                // crate::comment::is_left_out\n\
                pub(in crate::visibility) fn f() { get(\"http://a\"); crate::web::routes(self::inner::X) }\n\
                #[doc(hidden)]\npub use crate::aliases::chat::*;\n\
                #[cfg(test)]\nmod tests {\n    use crate::test::Only;\n}\n";
    let paths = used_module_paths(text, &module_path_of_file(Path::new("src/chat/connect/attach_session.rs")));
    assert_eq!(
        paths.iter().map(|path| path.join("::")).collect::<Vec<_>>(),
        ["admin", "admin::Role", "node::Node", "chat::wire", "web::routes", "chat::connect::attach_session::inner::X"]
    );
}

#[test]
fn a_re_export_has_the_layer_of_its_module() {
    let layers = DirectoryModuleLayers::from_root_module("src/client", "transport accept");
    let layer_of = |name: &str| layers.layer_of(&["client".to_owned(), name.to_owned()]);
    assert_eq!(layer_of("accept"), Some(1));
    assert_eq!(layer_of("Transport"), Some(0), "re-exported from `transport`");
    assert_eq!(layer_of("AllowedOrigins"), Some(1), "re-exported from `accept`");
    assert_eq!(layer_of("Unknown"), None);
}

struct DirectoryModuleLayers {
    module: ModulePath,
    order: Vec<&'static str>,
    /// The paths that the directory's root module imports or re-exports from its layers.
    re_exports: Vec<ModulePath>,
}

impl DirectoryModuleLayers {
    fn from_root_module(directory: &str, order: &'static str) -> Self {
        let root = PathBuf::from(if directory.ends_with("src") {
            format!("{directory}/lib.rs")
        } else {
            format!("{directory}.rs")
        });
        let module = module_path_of_file(&root);
        let order = order.split_whitespace().collect::<Vec<_>>();
        let mut text = fs::read_to_string(root).expect("a source file");
        // `used_module_paths` finds only paths that begin with `crate`, `super` or `self`.
        for layer in &order {
            text = text.replace(&format!("use {layer}::"), &format!("use self::{layer}::"));
        }
        Self { re_exports: used_module_paths(&text, &module), module, order }
    }

    /// The index of the layer that a path points into, or `None` if it points elsewhere.
    fn layer_of(&self, path: &[String]) -> Option<usize> {
        let name = path.strip_prefix(&self.module[..])?.first()?;
        let position = |name: &str| self.order.iter().position(|layer| *layer == name);
        if let Some(layer) = position(name) {
            return Some(layer);
        }
        let re_export = self.re_exports.iter().find(|path| path.last() == Some(name))?;
        let source_module = re_export.strip_prefix(&self.module[..])?.first()?;
        position(source_module)
    }
}

/// Calls `visit` with the path and text of each source file below a directory, except for `tests.rs`.
pub fn for_each_source_file(directory: &Path, visit: &mut impl FnMut(&Path, &str)) {
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        let is_test = path.file_stem().is_some_and(|stem| stem == "tests");
        if path.is_dir() {
            for_each_source_file(&path, visit);
        } else if path.extension().is_some_and(|extension| extension == "rs") && !is_test {
            visit(&path, &fs::read_to_string(&path).expect("a source file"));
        }
    }
}

fn module_path_of_file(file: &Path) -> ModulePath {
    let file = file.with_extension("");
    let names = file.iter().map(|name| name.to_string_lossy().into_owned());
    names.skip_while(|name| name != "src").skip(1).filter(|name| name != "lib").collect()
}

/// The paths within its crate that a module's source uses, ignoring comments, tests and re-exported aliases.
fn used_module_paths(text: &str, module: &[String]) -> Vec<ModulePath> {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = text.lines().filter(|line| !line.contains("pub use crate::aliases::"));
    let code: Vec<_> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.join("\n").replace("pub(in crate", "pub(in ");
    let mut rest = code.as_str();
    let mut paths = Vec::new();
    while let Some(start) = ["crate::", "super::", "self::"].iter().filter_map(|root| rest.find(root)).min() {
        rest = parse_use_tree(&rest[start..], module.to_vec(), &mut paths);
    }
    paths
}

/// Parses one path, or a tree of them in braces, relative to `path`. Adds each to `paths`, and returns the rest.
fn parse_use_tree<'a>(text: &'a str, mut path: ModulePath, paths: &mut Vec<ModulePath>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        while !rest.trim_start().starts_with('}') {
            rest = parse_use_tree(rest.trim_start(), path.clone(), paths);
            let after_alias_or_glob = rest.trim_start_matches(|c| c != ',' && c != '}');
            rest = after_alias_or_glob.trim_start_matches(',');
        }
        return &rest.trim_start()[1..];
    }

    let name_length = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    let (name, rest) = text.split_at(name_length);
    match name {
        "crate" => path.clear(),
        "super" => _ = path.pop(),
        "self" | "" => {}
        name => path.push(name.to_owned()),
    }
    match rest.strip_prefix("::") {
        Some(rest) => parse_use_tree(rest, path, paths),
        None => {
            paths.push(path);
            rest
        }
    }
}
