//! Runs the nodes' preflights for the deploy commands.
//!
//! A node of 0.5.0 cannot [check](crate::node::defaults_check) whether the next binary's defaults would take something
//! away, and that binary cannot open the data while the node runs. The binary therefore names the checks that are due,
//! and this module makes them through the admin API.

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    cli::{
        CliError,
        admin_client::{AdminClient, ClusterPoller, NodeStatus},
        chat::listing::percent_encode,
    },
    config::choices::describe_missing,
    json::is_json_string,
    node::{
        defaults_check::{CHECKED_ROOMS_MAX, FORMER_NAMESPACES, NarrowDefault, had_open_defaults},
        upgrade::FullNodePlan,
    },
};

const CONCURRENT_REQUESTS: usize = 4;

pub struct Preflights<'a> {
    poller: &'a ClusterPoller,
    in_place: bool,
    /// Whether each default that has been checked takes something away. That is the same for all nodes.
    checked: Vec<(NarrowDefault, bool)>,
}

impl<'a> Preflights<'a> {
    pub fn new(poller: &'a ClusterPoller, in_place: bool) -> Self {
        Self { poller, in_place, checked: Vec::new() }
    }

    /// Returns `None` if the node's version makes no plans.
    ///
    /// # Errors
    /// `Unsafe` if the node would not start.
    pub async fn run(&mut self, node: &NodeStatus) -> Result<Option<FullNodePlan>, CliError> {
        match self.poller.client().request_plan(self.poller.latest(), node, self.in_place).await {
            Ok(Some(plan)) => self.complete_plan(plan).await.map(Some),
            Err(CliError::Unsafe(why)) => Err(CliError::Unsafe(self.complete_refusal(why).await?)),
            other => other,
        }
    }

    async fn complete_plan(&mut self, mut plan: FullNodePlan) -> Result<FullNodePlan, CliError> {
        let mut choices = Vec::new();
        for default in NarrowDefault::ALL {
            let is_due = plan.warnings.extract_if(.., |warning| *warning == default.notice()).count() > 0;
            if is_due && self.takes_away(default).await? {
                choices.push(default.choice(FORMER_NAMESPACES));
            }
        }
        if choices.is_empty() { Ok(plan) } else { Err(CliError::Unsafe(describe_missing(&choices, &[]))) }
    }

    /// Replaces each notice with its choice, or removes it.
    async fn complete_refusal(&mut self, mut why: String) -> Result<String, CliError> {
        for default in NarrowDefault::ALL {
            let notice = format!("{}\n\n", default.notice());
            if why.contains(&notice) {
                let choice =
                    self.takes_away(default).await?.then(|| format!("{}\n\n", default.choice(FORMER_NAMESPACES)));
                why = why.replace(&notice, &choice.unwrap_or_default());
            }
        }
        Ok(why)
    }

    async fn takes_away(&mut self, default: NarrowDefault) -> Result<bool, CliError> {
        if let Some((_, result)) = self.checked.iter().find(|(checked, _)| *checked == default) {
            return Ok(*result);
        }
        let admin = &self.poller.client();
        let result = match default {
            NarrowDefault::Namespaces => {
                let is_lost = |ns: &String| ns != "/" && FORMER_NAMESPACES.split(',').any(|former| former == ns);
                list_namespaces(admin).await?.iter().any(is_lost)
            }
            NarrowDefault::TextType => has_other_text(admin).await?,
            NarrowDefault::Origins => had_open_defaults(self.poller.latest().level),
            NarrowDefault::PrivateRooms => {
                had_open_defaults(self.poller.latest().level) && !list_namespaces(admin).await?.is_empty()
            }
        };
        self.checked.push((default, result));
        Ok(result)
    }
}

async fn list_namespaces(admin: &AdminClient) -> Result<Vec<String>, CliError> {
    #[derive(Deserialize)]
    struct Page {
        namespaces: Vec<Row>,
    }
    #[derive(Deserialize)]
    struct Row {
        ns: String,
    }
    let page: Page = admin.get_json("/v1/namespaces").await?;
    Ok(page.namespaces.into_iter().map(|row| row.ns).collect())
}

/// The path of the newest message of each room that has entries, among the first [`CHECKED_ROOMS_MAX`] rooms.
async fn newest_message_paths(admin: &AdminClient) -> Result<Vec<String>, CliError> {
    #[derive(Deserialize)]
    struct Page {
        rooms: Vec<Row>,
        next: Option<String>,
    }
    #[derive(Deserialize)]
    struct Row {
        room: String,
        entries: u64,
    }
    let mut paths = Vec::new();
    let mut rooms_left = CHECKED_ROOMS_MAX;
    for ns in list_namespaces(admin).await? {
        let query = format!("ns={}", percent_encode(&ns));
        let mut cursor = Some(String::new());
        while let Some(after) = cursor.filter(|_| rooms_left > 0) {
            let page: Page =
                admin.get_json(&format!("/v1/rooms?{query}&limit={}{after}", rooms_left.min(1000))).await?;
            rooms_left = rooms_left.saturating_sub(page.rooms.len());
            let path =
                |row: &Row| format!("/v1/rooms/{}/messages?{query}&what=message&limit=1", percent_encode(&row.room));
            paths.extend(page.rooms.iter().filter(|row| row.entries > 0).map(path));
            cursor = page.next.map(|room| format!("&after={}", percent_encode(&room)));
        }
    }
    Ok(paths)
}

async fn has_other_text(admin: &AdminClient) -> Result<bool, CliError> {
    #[derive(Deserialize)]
    struct Page {
        messages: Vec<Message>,
    }
    #[derive(Deserialize)]
    struct Message {
        text: Option<Box<RawValue>>,
    }
    let is_other = |message: &Message| message.text.as_ref().is_none_or(|text| !is_json_string(text.get()));
    // A room may have been deleted since it was listed.
    let pages = stream::iter(newest_message_paths(admin).await?)
        .map(async |path| admin.get_json_if_found::<Page>(&path).await)
        .buffer_unordered(CONCURRENT_REQUESTS);
    pages.try_any(async |page| page.is_some_and(|page| page.messages.iter().any(is_other))).await
}
