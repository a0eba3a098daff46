//! `moim import`: brings the history of another chat from a file of JSON Lines.
//!
//! ```text
//! file ─▶ lines ─▶ record ─▶ external_sort ─▶ batches ─▶ POST /v1/import
//! ```
//!
//! The whole file is checked and sorted before the first request, because a room keeps its messages in the order in which
//! it gets them. One request is in flight at a time, so clients are served in between. The cluster recognises the
//! messages that it has, so the command keeps no state between runs.

mod batches;
mod external_sort;
mod lines;
mod record;
mod time;

use std::{
    io::{self, BufRead},
    path::PathBuf,
    time::{Duration, Instant},
};

use clap::Args;
use http::Method;
use moim::admin::import_types::ImportCounts;

use self::{
    batches::{Batcher, RoomTotals},
    external_sort::ExternalSort,
    lines::Lines,
    record::Record,
};
use super::{
    CliError,
    admin_client::{AdminClient, AdminConnectionArgs},
    file_argument::{input_name, open_input, refuse_compressed},
    output::sanitize_for_terminal,
    pluralize, print_error, print_progress, print_wrapped,
};

/// Number of bad lines after which the rest of a file is not read.
const BAD_LINES_MAX: u64 = 20;
/// Bytes of messages that are sorted in memory.
const SORT_BUFFER_BYTES: usize = 32 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args)]
#[command(after_help = r#"Each line is one message. Other fields are kept:
  {"room":"lobby","user":"ada","text":"hello","time":"2024-05-01T09:30:00Z"}

The time may also be seconds or milliseconds since 1970. Nobody is notified,
and a second run adds only what is missing. history.ttl and history.size of the
nodes must be large enough for the messages.

Examples:
  moim import history.jsonl
  jq -c '.[] | .user //= .bot_id' general/*.json | moim import --room general -"#)]
pub struct ImportCommand {
    #[command(flatten)]
    source: ImportSource,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

#[derive(Args)]
struct ImportSource {
    /// File of JSON Lines, or - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Namespace of lines without "ns"
    #[arg(long, value_name = "NS", default_value = "/")]
    ns: String,
    /// Room of lines without "room"
    #[arg(long, value_name = "ROOM")]
    room: Option<String>,
}

impl ImportCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let input = open_input(&self.source.file).map_err(|error| self.source.read_error(error))?;
        let mut admin = self.admin.open_client_for_change().await?;
        // A wrong address or token is reported before a large file is read.
        admin.cluster_status().await?;
        let (records, totals) = self.source.read(input)?;
        let rooms = pluralize(totals.len() as u64, "room");
        let ImportCounts { imported, skipped, out_of_order } = send(&mut admin, records, totals).await?;
        let imported = pluralize(imported, "message");
        print_wrapped(&format!(
            "Imported {imported} into {rooms}, and skipped {skipped} that the cluster had already.\n"
        ));
        if out_of_order > 0 {
            print_error(&format!(
                "warning: the history shows {} after newer ones, which were in their rooms before",
                pluralize(out_of_order, "imported message")
            ));
        }
        Ok(())
    }
}

impl ImportSource {
    /// Reads all messages, and reports each bad line.
    fn read(&self, mut input: impl BufRead) -> Result<(ExternalSort<Record>, RoomTotals), CliError> {
        refuse_compressed(&mut input).map_err(|error| self.read_error(error))?;
        let (mut records, mut totals) = (ExternalSort::new(SORT_BUFFER_BYTES), RoomTotals::new());
        let mut lines = Lines::new(input).map_err(|error| self.read_error(error))?;
        let (mut bad, mut progress) = (0, Progress { due: Instant::now() + PROGRESS_INTERVAL });
        while bad < BAD_LINES_MAX
            && let Some((line, text)) = lines.next_line().map_err(|error| self.read_error(error))?
        {
            match text.and_then(|text| Record::parse(line, &text, &self.ns, self.room.as_deref())) {
                Ok(record) => {
                    *totals.entry(record.room.clone()).or_default() += 1;
                    records.push(record.bytes(), record).map_err(sort_error)?;
                }
                Err(why) => {
                    bad += 1;
                    print_error(&format!("line {line}: {}", sanitize_for_terminal(why)));
                }
            }
            progress.show(|| format!("read {line} lines"));
        }
        if bad > 0 {
            let more = if bad == BAD_LINES_MAX { " and any more like them" } else { "" };
            let bad = pluralize(bad, "bad line");
            return Err(CliError::Usage(format!("nothing was imported; correct the {bad}{more}, then run this again")));
        }
        Ok((records, totals))
    }

    fn read_error(&self, error: io::Error) -> CliError {
        CliError::Usage(format!("cannot read {}: {error}; nothing was imported", input_name(&self.file).display()))
    }
}

async fn send(
    admin: &mut AdminClient,
    records: ExternalSort<Record>,
    totals: RoomTotals,
) -> Result<ImportCounts, CliError> {
    let total: u64 = totals.values().sum();
    let mut batcher = Batcher::new(records.into_sorted().map_err(sort_error)?, totals);
    let (mut sum, mut progress) = (ImportCounts::default(), Progress { due: Instant::now() });
    while let Some(batch) = batcher.next_batch().map_err(sort_error)? {
        let body = serde_json::to_string(&batch).map_err(CliError::failed)?;
        let counts: ImportCounts =
            admin.send_idempotent(Method::POST, "/v1/import", body.into()).await.map_err(|error| {
                let code = error.print_and_get_exit_code();
                print_error("the import is not complete; correct the cause and run this again, which makes no doubles");
                CliError::Reported(code)
            })?;
        sum.imported += counts.imported;
        sum.skipped += counts.skipped;
        sum.out_of_order += counts.out_of_order;
        let done = sum.imported + sum.skipped;
        progress.show(|| format!("{done} of {total} messages ({}%)", done * 100 / total));
    }
    Ok(sum)
}

fn sort_error(error: io::Error) -> CliError {
    let folder = std::env::temp_dir();
    CliError::failed(format!(
        "cannot sort the messages in {}: {error}; name another folder in TMPDIR",
        folder.display()
    ))
}

/// Throttles the lines of progress.
struct Progress {
    due: Instant,
}

impl Progress {
    fn show(&mut self, line: impl FnOnce() -> String) {
        if Instant::now() >= self.due {
            self.due = Instant::now() + PROGRESS_INTERVAL;
            print_progress(&line());
        }
    }
}
