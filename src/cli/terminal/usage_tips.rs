//! Tips for users who try commands or flags they know from other servers. clap's suggestions go by spelling alone, and
//! would offer `restore` for `stop`.

use clap::{
    Error,
    error::{ContextKind, ContextValue, ErrorKind},
};

use crate::{cli::settings::dev_settings::dev_tip_for_flag, config::keys};

/// Replaces clap's suggestion if there is a better tip. `command` is the first command-line argument.
pub fn with_tip(mut error: Error, command: &str) -> Error {
    let invalid = |kind| error.get(kind).map(ToString::to_string);
    let tip = match command {
        "start" | "run" | "up" => {
            Some("'moim dev' runs a cluster on this machine, and 'moim serve' one node".to_owned())
        }
        "stop" | "down" => Some("Ctrl-C or SIGTERM stops a node; 'moim drain' only takes it out of service".to_owned()),
        "restart" => Some("'moim rolling-restart' restarts the nodes one by one".to_owned()),
        "serve" | "config" => invalid(ContextKind::InvalidArg)
            .and_then(|flag| keys::flag_for_synonym(&flag))
            .map(|flag| format!("did you mean '{flag}'?")),
        "dev" if error.kind() == ErrorKind::UnknownArgument => {
            invalid(ContextKind::InvalidArg).and_then(|flag| dev_tip_for_flag(&flag))
        }
        _ => None,
    };
    if let Some(tip) = tip {
        for kind in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Usage] {
            error.remove(kind);
        }
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}
