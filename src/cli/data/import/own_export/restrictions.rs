//! Keeps an import from reinstating bans, blocks and profiles that have been removed since the export.
//!
//! The import decides this, not the export, because only the import knows the target cluster.

use moim_raft::command::{ExportRecord, UserItem};

use crate::admin::export_format::ExportHeader;

/// The most skipped records that the notice lists.
const EXAMPLES_MAX: usize = 20;

pub struct RestrictionFilter {
    /// True if the export is an earlier state of the target cluster.
    is_earlier_state: bool,
    is_single_room: bool,
    examples: Vec<String>,
    has_more: bool,
}

impl RestrictionFilter {
    pub fn new(header: &ExportHeader, is_earlier_state: bool) -> Self {
        Self {
            is_earlier_state,
            is_single_room: header.selection.room.is_some(),
            examples: Vec::new(),
            has_more: false,
        }
    }

    /// Returns false for a record that must be skipped, and remembers it for the notice.
    pub fn admit(&mut self, record: &ExportRecord) -> bool {
        let example = match record {
            ExportRecord::Ban { user, .. } if self.is_earlier_state || self.is_single_room => {
                format!("the ban on {:?}", user.as_str())
            }
            ExportRecord::OfUser { user, item: UserItem::Block(other), .. } if self.is_earlier_state => {
                format!("the block of {:?} by {:?}", other.as_str(), user.as_str())
            }
            ExportRecord::OfUser { user, item: UserItem::OperatorProfile(_), .. } if self.is_earlier_state => {
                format!("the profile of {:?}", user.as_str())
            }
            _ => return true,
        };
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(example);
        } else {
            self.has_more = true;
        }
        false
    }

    pub fn notice(&self) -> Option<String> {
        let reason = if self.is_earlier_state {
            "the export is an earlier state of this cluster, so the current bans, blocks and profiles are kept"
        } else {
            "bans apply to the whole cluster, so they are not imported with a single room"
        };
        let more = if self.has_more { ", and more" } else { "" };
        (!self.examples.is_empty()).then(|| format!("{reason}; skipping {}{more}", self.examples.join(", ")))
    }
}
