//! `moim token`: creates secrets, admin tokens, and client tokens for setups without a login service. It also explains
//! why a client token is refused.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};
use moim_raft::{command::User, user_file};
use serde_json::json;

use crate::{
    admin::{Operator, Role},
    auth::{self, ClaimRules, TokenKey, key_file, token},
    cli::{CliError, cluster::node_membership::parse_node_name, print_error, print_stdout},
    config::value,
};

const TOKEN_TTL_SECONDS_MAX: u64 = 36_500 * 24 * 60 * 60;

#[derive(Args)]
#[command(after_help = "\
Examples:
  (umask 077; set -C; moim token secret > jwt.secret)
  moim serve --auth jwt --jwt-keys jwt.secret --rights-rooms=
  moim token create --key jwt.secret --user ada --ttl 8h
  (umask 077; set -C; moim token admin --role operate --name ada > ada.token)
  tail -1 ada.token >> admin-tokens")]
pub struct TokenCommand {
    #[command(subcommand)]
    what: TokenSubcommand,
}

#[derive(Subcommand)]
enum TokenSubcommand {
    /// Print a signed token for a user
    Create(CreateTokenCommand),
    /// Show a token's user, or why the token is refused
    Check(CheckTokenCommand),
    /// Print a new admin token, followed by its line for admin-tokens-file
    Admin(AdminTokenCommand),
    /// Print a new secret for --jwt-keys, --cluster-secret-file or --backend-secret-file
    Secret,
}

#[derive(Args)]
struct CreateTokenCommand {
    /// Signing key: a secret from jwt.keys, or the PEM private key matching a public key there
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Name of the user
    #[arg(long, value_name = "NAME", value_parser = parse_user)]
    user: User,
    /// Token lifetime
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_ttl)]
    ttl: Duration,
    /// Issuer (iss), if the nodes set jwt.issuer
    #[arg(long, value_name = "NAME")]
    issuer: Option<String>,
    /// Audience (aud), if the nodes set jwt.audience
    #[arg(long, value_name = "NAME")]
    audience: Option<String>,
    /// Rooms the user may read and write; "*" is a wildcard [default: the nodes' rights.rooms]
    #[arg(long, value_name = "PATTERN,…", value_delimiter = ',')]
    rooms: Option<Vec<String>>,
    /// Rooms the user may only read; without --rooms, the token grants no write access [default: the nodes'
    /// rights.read]
    #[arg(long, value_name = "PATTERN,…", value_delimiter = ',')]
    read: Option<Vec<String>>,
    /// Deny all writes, including direct messages
    #[arg(long, alias = "read-only")]
    readonly: bool,
    /// Namespaces the user may connect to [default: the nodes' rights.namespaces]
    #[arg(long, value_name = "PATTERN,…", value_delimiter = ',')]
    namespaces: Option<Vec<String>>,
}

#[derive(Args)]
struct CheckTokenCommand {
    /// Key file, as in jwt.keys
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Accepted issuers, as in jwt.issuer
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    issuer: Vec<String>,
    /// Accepted audiences, as in jwt.audience
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    audience: Vec<String>,
    /// The token; "-" reads it from standard input
    token: String,
}

#[derive(Args)]
struct AdminTokenCommand {
    /// The token's role: metrics (only /metrics), monitor (also node status), read (also rooms, users and messages),
    /// backend (also changes to them), operate (everything), or worker (only worker connections)
    #[arg(long, value_name = "metrics|monitor|read|backend|operate|worker")]
    role: Role,
    /// Name of the token's holder, for the log [default: the role]
    #[arg(long, value_name = "NAME", value_parser = parse_node_name)]
    name: Option<String>,
}

impl TokenCommand {
    pub fn run(self) -> Result<(), CliError> {
        match self.what {
            TokenSubcommand::Create(create) => create.run(),
            TokenSubcommand::Check(check) => check.run(),
            TokenSubcommand::Admin(admin) => admin.run(),
            TokenSubcommand::Secret => {
                print_stdout(&format!("{}\n", random_secret()?));
                Ok(())
            }
        }
    }
}

impl CreateTokenCommand {
    fn run(self) -> Result<(), CliError> {
        #[expect(clippy::disallowed_methods, reason = "dates a token")]
        let now = auth::now().as_secs();
        let mut claims =
            json!({ "sub": self.user.as_str(), "iat": now, "exp": now.saturating_add(self.ttl.as_secs()) });
        for (name, value) in [("iss", self.issuer), ("aud", self.audience)] {
            if let Some(value) = value {
                claims[name] = value.into();
            }
        }

        let has_read_patterns = self.read.iter().flatten().any(|pattern| !pattern.is_empty());
        let has_only_read_patterns = self.rooms.is_none() && has_read_patterns;
        if self.readonly || has_only_read_patterns {
            claims[auth::READ_ONLY_CLAIM] = true.into();
        }
        // Without a `rooms` claim, the token would inherit the nodes' `rights.rooms`.
        let rooms = if has_only_read_patterns { Some(Vec::new()) } else { self.rooms };
        for (name, patterns) in [("rooms", rooms), ("read", self.read), ("namespaces", self.namespaces)] {
            if let Some(patterns) = patterns {
                value::list::refuse_brackets(&patterns.join(","))
                    .map_err(|why| CliError::Usage(format!("--{name}: {why}")))?;
                // clap parses an empty flag as one empty pattern, but the user means none.
                claims[name] = patterns.into_iter().filter(|pattern| !pattern.is_empty()).collect();
            }
        }

        let keys = read_token_keys(&self.key)?;
        let Some(token) = keys.iter().find_map(|key| token::create(key, &claims)) else {
            return Err(CliError::Usage(format!(
                "--key {} contains no signing key: expected a PEM private key or a secret",
                self.key.display()
            )));
        };
        print_stdout(&format!("{token}\n"));
        Ok(())
    }
}

impl CheckTokenCommand {
    fn run(self) -> Result<(), CliError> {
        let token = match self.token.as_str() {
            "-" => std::io::read_to_string(std::io::stdin()).map_err(CliError::failed)?,
            _ => self.token,
        };
        let keys = read_token_keys(&self.key)?;
        let rules = ClaimRules { issuers: self.issuer, audiences: self.audience, ..ClaimRules::default() };
        #[expect(clippy::disallowed_methods, reason = "checks a token without a cluster")]
        let now = auth::now();
        let identity = token::verify_token_signature(user_file::extract_bare_secret(&token), keys.iter())
            .and_then(|claims| rules.check(&claims, now));
        let identity = identity.map_err(|why| CliError::failed(format!("refused: {why}")))?;
        let time_left = Duration::from_secs(identity.expires.unwrap_or_default().saturating_sub(now).as_secs());
        print_stdout(&format!(
            "The token authenticates {} for another {}.{}\n",
            identity.user.as_str(),
            value::duration::show(&time_left),
            if identity.rights.is_read_only() { " It is read-only." } else { "" }
        ));
        Ok(())
    }
}

impl AdminTokenCommand {
    fn run(self) -> Result<(), CliError> {
        let token = random_secret()?;
        let name = self.name.unwrap_or_else(|| self.role.to_string());
        print_stdout(&format!("{token}\n{}\n", Operator::new(&name, self.role, &token)));
        Ok(())
    }
}

fn random_secret() -> Result<String, CliError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)
        .map_err(|error| CliError::failed(format!("cannot generate random numbers: {error}")))?;
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat())
}

fn read_token_keys(path: &Path) -> Result<Vec<TokenKey>, CliError> {
    let name = user_file::redacted_path(path);
    let set = user_file::read(path).and_then(|content| key_file::parse_key_set(&content));
    let set = set.map_err(|why| CliError::Usage(format!("--key {name}: {why}")))?;
    set.warnings.iter().for_each(|warning| print_error(&format!("warning: --key {name}: {warning}")));
    Ok(set.keys)
}

/// Parses a token's lifetime. The expiry is in whole seconds, and must be small enough that nodes do not mistake it for
/// milliseconds.
fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = value::duration::parse(text)?;
    if !(1..=TOKEN_TTL_SECONDS_MAX).contains(&ttl.as_secs()) {
        return Err("the token lifetime must be between 1s and 36500d".to_owned());
    }
    Ok(ttl)
}

fn parse_user(name: &str) -> Result<User, String> {
    User::new(name).ok_or_else(|| "a user name must be 1 to 128 bytes of UTF-8 without control characters".to_owned())
}
