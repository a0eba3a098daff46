//! `moim worker`: writes the npm package that turns a Socket.IO app into a worker.

use std::{
    fs,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};

use super::{
    CliError,
    npm_package::{NPM_TARBALL_NAME, build_npm_tarball},
    print_stdout,
    terminal::output::shell_quote,
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim worker package vendor    then: npm install ./vendor/moim-*.tgz
  moim dev --worker .           try your app behind three nodes")]
pub struct WorkerCommand {
    #[command(subcommand)]
    action: WorkerAction,
}

#[derive(Subcommand)]
enum WorkerAction {
    /// Write the "moim" npm package as a tarball
    Package {
        /// Directory for the tarball; created if missing
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

impl WorkerCommand {
    pub fn run(self) -> Result<(), CliError> {
        let WorkerAction::Package { directory } = self.action;
        if directory.is_file() {
            return Err(CliError::Usage(format!(
                "{} is a file; specify a directory for {NPM_TARBALL_NAME}",
                directory.display()
            )));
        }
        // Prefix a relative path with "./", because npm may otherwise mistake it for a GitHub repository.
        let file: PathBuf = Path::new(".").join(&directory).join(NPM_TARBALL_NAME).components().collect();
        let shown = file.display().to_string();
        fs::create_dir_all(&directory)
            .and_then(|()| fs::write(&file, build_npm_tarball()?))
            .map_err(|error| CliError::failed(format!("cannot write {shown}: {error}; choose another directory")))?;
        print_stdout(&format!("Wrote {shown}. Add it to your app:\n  npm install {}\n", shell_quote(&shown)));
        Ok(())
    }
}
