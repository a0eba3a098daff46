//! Finds the app for `moim dev --worker`, and builds the command that starts it.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use moim_raft::user_file;
use serde::Deserialize;
use tokio::process::Command;

/// Runs before a start script. The trap makes the shell keep waiting for the app after SIGTERM.
const START_SCRIPT_PRELUDE: &str = r#"trap : TERM; PATH="$PWD/node_modules/.bin:$PATH""#;

pub struct WorkerProgram {
    /// The directory containing its `package.json` or, if there is none, its script.
    pub directory: PathBuf,
    /// The package names under `dependencies` in `package.json`.
    pub dependencies: Vec<String>,
    entry: EntryPoint,
}

enum EntryPoint {
    File(PathBuf),
    StartScript(String),
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PackageJson {
    main: Option<String>,
    scripts: PackageScripts,
    dependencies: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
struct PackageScripts {
    start: Option<String>,
}

impl WorkerProgram {
    /// `path` is a script, or a directory with a `package.json`.
    pub fn find(path: &Path) -> Result<Self, String> {
        let explain =
            |why: &str| format!("{}: {why}; specify a script, or a directory with a package.json", path.display());
        let path = path.canonicalize().map_err(|error| explain(&error.to_string()))?;
        let package_directory = path.ancestors().find(|directory| directory.join("package.json").is_file());
        if path.is_dir() && package_directory != Some(&path) {
            return Err(explain("it has no package.json"));
        }

        let package = package_directory.map(read_package_json).transpose()?.unwrap_or_default();
        let directory = package_directory.or(path.parent()).unwrap_or(&path).to_owned();
        let entry = if !path.is_dir() {
            EntryPoint::File(path)
        } else if let Some(script) = package.scripts.start {
            EntryPoint::StartScript(script)
        } else {
            EntryPoint::File(find_main_file(&directory, package.main.as_deref())?)
        };
        Ok(Self { directory, dependencies: package.dependencies.into_keys().collect(), entry })
    }

    pub fn command(&self) -> Command {
        let (program, arguments) = match &self.entry {
            EntryPoint::File(file) => ("node", vec![file.as_os_str().to_owned()]),
            EntryPoint::StartScript(script) => {
                ("/bin/sh", vec!["-c".into(), format!("{START_SCRIPT_PRELUDE}; {script}").into()])
            }
        };
        let mut command = Command::new(program);
        command.args(arguments).current_dir(&self.directory);
        command
    }
}

fn find_main_file(directory: &Path, package_main: Option<&str>) -> Result<PathBuf, String> {
    let names = package_main.into_iter().chain(["server.js", "index.js"]);
    let file = names.map(|name| directory.join(name)).find(|file| file.exists());
    file.ok_or_else(|| {
        format!("{} has no \"start\" script and no \"main\" file; specify the script", directory.display())
    })
}

fn read_package_json(directory: &Path) -> Result<PackageJson, String> {
    let file = directory.join("package.json");
    let text = user_file::read(&file).and_then(|content| user_file::text(&content));
    let text = text.map_err(|why| format!("{}: {why}", file.display()))?;
    serde_json::from_str(&text).map_err(|error| format!("{} is invalid: {error}", file.display()))
}
