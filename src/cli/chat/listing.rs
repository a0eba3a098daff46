//! Options and helpers shared by `moim room`, `moim socket` and `moim user`.

use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::cli::{
    CliError,
    admin_client::{AdminClient, AdminConnectionArgs},
    print_error, print_stdout, shell_quote,
    terminal::output::sanitize_for_terminal,
};

#[derive(Args)]
pub struct ListArgs {
    /// Only names that begin with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    #[command(flatten)]
    pub page: PageArgs,
}

#[derive(Args)]
pub struct PageArgs {
    /// The namespace
    #[arg(long, value_name = "NAMESPACE", default_value = "/")]
    pub ns: String,
    /// Maximum number of rows, up to 1000
    #[arg(long, value_name = "NUMBER", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Continue the list after this name
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    after: Option<String>,
    /// Print the admin API's JSON response
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub admin: AdminConnectionArgs,
}

impl ListArgs {
    /// Requests one page of the list at `path`, and prints it.
    pub async fn print<T: DeserializeOwned>(self, path: &str, print: fn(T)) -> Result<(), CliError> {
        let path = format!("{path}?{}&prefix={}", self.page.query(), percent_encode(&self.prefix.unwrap_or_default()));
        let admin = self.page.admin.open_client().await?;
        if self.page.json { print_json(&admin, &path).await } else { admin.get_json(&path).await.map(print) }
    }
}

impl PageArgs {
    pub fn query(&self) -> String {
        let after = self.after.as_ref().map(|name| format!("&after={}", percent_encode(name))).unwrap_or_default();
        format!("ns={}&limit={}{after}", percent_encode(&self.ns), self.limit)
    }
}

pub async fn print_json(admin: &AdminClient, path: &str) -> Result<(), CliError> {
    admin.get_json::<Box<RawValue>>(path).await.map(|json| print_stdout(&format!("{json}\n")))
}

pub fn print_next_page_hint(next: Option<String>) {
    if let Some(name) = next {
        print_error(&format!("there are more; continue with --after {}", shell_quote(&sanitize_for_terminal(name))));
    }
}

/// Warns that the sockets on these nodes are missing from a response.
pub fn warn_of_unreachable(nodes: &[String]) {
    if !nodes.is_empty() {
        let nodes = sanitize_for_terminal(nodes.join(", "));
        print_error(&format!("sockets may be missing, because these nodes did not respond: {nodes}"));
    }
}

/// Returns the admin API path of a resource. `kind` is `room`, `user` or `sid`.
pub fn path_of(kind: &str, name: &str) -> Result<String, CliError> {
    if name.is_empty() {
        Err(CliError::Usage(format!("the {kind}'s name is empty")))
    } else {
        Ok(format!("/v1/{kind}s/{}", percent_encode(name)))
    }
}

pub fn parse_json_argument(text: &str) -> Result<String, String> {
    let json = serde_json::from_str::<&RawValue>(text);
    json.map(|json| json.get().to_owned())
        .map_err(|error| format!(r#"this is not JSON ({error}); quote it for the shell, as in '{{"name":"Ada"}}'"#))
}

/// The line that reports a response's `warning`, if it has one.
pub fn note(warning: Option<String>) -> String {
    warning.map(|warning| format!("\nNote: {warning}.")).unwrap_or_default()
}

pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

pub fn presence_word(is_online: bool) -> String {
    if is_online { "online" } else { "offline" }.to_owned()
}

/// Formats milliseconds since the Unix epoch.
pub fn format_utc(ms: i64) -> String {
    chrono::DateTime::from_timestamp(ms / 1000, 0).map_or_else(|| ms.to_string(), |time| time.to_string())
}
