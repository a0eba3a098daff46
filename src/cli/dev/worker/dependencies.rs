//! Installs missing npm packages for the app that `moim dev --worker` runs. Only `node_modules` is changed.

use std::{fs, path::Path};

use tokio::process::Command;

use super::{process_group::ProcessGroup, program::WorkerProgram};
use crate::cli::{CliError, dev::node::describe_exit_status, npm_package::unpack_npm_package, print_stdout};

/// The newest socket.io that the `moim` package supports.
const SOCKET_IO_PACKAGE: &str = "socket.io@4.8";
/// Marks a `moim` package that `moim dev` wrote, and may therefore overwrite.
const DEV_PACKAGE_MARKER: &str = ".moim-dev";

pub async fn install_missing_packages(program: &WorkerProgram) -> Result<(), CliError> {
    let directory = &program.directory;
    if let Err(error) = Command::new("node").arg("--version").kill_on_drop(true).output().await {
        return Err(CliError::failed(format!("cannot run \"node\": {error}; --worker needs Node.js in PATH")));
    }
    if program.dependencies.iter().any(|name| name != "moim" && !is_installed(directory, name)) {
        npm_install(directory, &[]).await?;
    }
    if !is_installed(directory, "socket.io") {
        npm_install(directory, &[SOCKET_IO_PACKAGE]).await?;
    }
    // This comes last, because npm removes packages that are not in `package.json`.
    let package = directory.join("node_modules/moim");
    let marker = package.join(DEV_PACKAGE_MARKER);
    if marker.exists() || !is_installed(directory, "moim") {
        fs::create_dir_all(&package)
            .and_then(|()| fs::write(marker, ""))
            .and_then(|()| unpack_npm_package(&package))
            .map_err(|error| CliError::failed(format!("cannot write {}: {error}", package.display())))?;
    }
    Ok(())
}

/// Searches the directory and its ancestors, as Node.js does.
fn is_installed(directory: &Path, name: &str) -> bool {
    directory.ancestors().any(|directory| directory.join("node_modules").join(name).join("package.json").exists())
}

async fn npm_install(directory: &Path, packages: &[&str]) -> Result<(), CliError> {
    let arguments = [&["install", "--no-save"], packages].concat();
    let shown = format!("\"npm {}\" in {}", arguments.join(" "), directory.display());
    print_stdout(&format!("Running {shown}\n"));
    let mut command = Command::new("npm");
    command.args(arguments).args(["--no-audit", "--no-fund", "--no-progress"]).current_dir(directory);
    if !directory.join("package.json").exists() {
        // npm would otherwise prune a parent directory's `node_modules`.
        command.arg("--prefix").arg(directory);
    }
    match async { ProcessGroup::spawn(command)?.wait().await }.await {
        Ok(status) if status.success() => Ok(()),
        ended => {
            Err(CliError::failed(format!("{shown} {}; install the packages yourself", describe_exit_status(&ended))))
        }
    }
}
