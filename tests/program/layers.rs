//! The floors of both crates: a module uses only those below it.
//!
//! A line that uses a higher floor puts two modules into a circle, and neither can be understood or tested alone any more.
//! Move what both need to the lower one.

use std::{fs, path::Path};

/// Top-level modules of `src`, from the ground up. `lib.rs` and the program in `bin/` are above all of them.
const MOIM: [&str; 16] = [
    "json",
    "limits",
    "tls",
    "http_client",
    "client",
    "peer",
    "socketio",
    "config",
    "auth",
    "observe",
    "chat",
    "handlers",
    "node",
    "web",
    "admin",
    "server",
];
/// Top-level modules of `raft/src`, from the ground up.
const RAFT: [&str; 19] = [
    "user_file",
    "error",
    "codec",
    "level",
    "raft",
    "command",
    "fail",
    "wire",
    "disk",
    "keys",
    "net",
    "observe",
    "state",
    "propose",
    "machine",
    "cluster",
    "store",
    "backup",
    "golden",
];

#[test]
fn no_module_uses_one_above_it() {
    for (root, floors) in [("src", &MOIM[..]), ("raft/src", &RAFT[..])] {
        let mut wrong = Vec::new();
        each_file(Path::new(root), &mut |path, text| {
            let inside = path.strip_prefix(root).expect("it is below the root");
            let module = inside.components().next().expect("it has a name").as_os_str().to_string_lossy().into_owned();
            let Some(own) = floor(floors, module.trim_end_matches(".rs")) else { return };
            let above = |name: &&str| floor(floors, name).is_some_and(|floor| floor > own);
            wrong.extend(used(text).into_iter().filter(above).map(|name| format!("{} uses {name}", path.display())));
        });
        assert_eq!(wrong, [""; 0], "in {root}, from the ground up: {floors:?}");
    }
}

#[test]
fn each_top_level_module_has_a_floor() {
    for (root, floors) in [("src", &MOIM[..]), ("raft/src", &RAFT[..])] {
        for entry in fs::read_dir(root).expect(root) {
            let name = entry.expect(root).file_name().to_string_lossy().into_owned();
            let module = name.trim_end_matches(".rs");
            let is_above = ["lib", "bin", "examples", "build"].contains(&module);
            assert!(
                is_above || floor(floors, module).is_some(),
                "{root}/{name} is in no list of tests/program/layers.rs"
            );
        }
    }
}

#[test]
fn names_are_found_in_every_form_of_use() {
    let text = "use crate::{\n    admin::{self, Role},\n    node::Node,\n};\n\
                // crate::comment::is_left_out\n\
                let a = crate::web::routes();\n\
                #[doc(hidden)]\npub use crate::server::{run, Ended};\n\
                #[cfg(test)]\nmod tests {\n    use crate::test::Only;\n}\n";
    assert_eq!(used(text), ["admin", "node", "web"]);
}

fn floor(floors: &[&str], module: &str) -> Option<usize> {
    floors.iter().position(|name| *name == module)
}

pub fn each_file(folder: &Path, see: &mut impl FnMut(&Path, &str)) {
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        let is_test = path.file_stem().is_some_and(|stem| stem == "tests");
        if path.is_dir() {
            each_file(&path, see);
        } else if path.extension().is_some_and(|extension| extension == "rs") && !is_test {
            see(&path, &fs::read_to_string(&path).expect("a source file"));
        }
    }
}

/// Names of the top-level modules that a file uses: those after `crate::`, in braces or not. Comments, tests, and the hidden
/// paths of earlier versions are left out.
fn used(text: &str) -> Vec<&str> {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let mut names = Vec::new();
    for (at, _) in text.match_indices("crate::") {
        let line = text[..at].rfind('\n').map_or(0, |end| end + 1);
        let is_hidden = text[..line].ends_with("#[doc(hidden)]\n");
        if is_hidden || text[line..at].contains("//") {
            continue;
        }
        let rest = &text[at + "crate::".len()..];
        match rest.strip_prefix('{') {
            Some(list) => names.extend(heads(list)),
            None => names.push(name(rest)),
        }
    }
    names
}

/// First names of a list in braces, up to its end.
fn heads(list: &str) -> Vec<&str> {
    let (mut depth, mut begins, mut heads) = (0, true, Vec::new());
    for (at, c) in list.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => begins = true,
            c if begins && depth == 0 && !c.is_whitespace() => {
                heads.push(name(&list[at..]));
                begins = false;
            }
            _ => {}
        }
    }
    heads
}

/// The name with which a text begins.
fn name(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}
