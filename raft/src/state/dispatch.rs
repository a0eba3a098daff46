//! Dispatches each command to the function that executes it. A command's `by` is the session that requested it.

use super::{Proposer, State, cluster::node_incarnations::ANY_INCARNATION};
use crate::command::{Command, Effect, MessageContent, Refusal, Reply};

impl State {
    pub(super) fn dispatch_command(
        &mut self,
        proposer: Proposer,
        command: &Command,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        match command {
            Command::Started(info) => self.start_incarnation(proposer, info, effects),
            Command::ColdStarted { info, position } => {
                self.skip_to_position(*position);
                self.start_incarnation(proposer, info, effects)
            }
            Command::Down { node, incarnation } => self.end_incarnation(*node, *incarnation, effects),
            Command::Removed { node } => self.remove_node(*node, effects),
            Command::Open { sid, ns, user, guest, pid } => {
                self.open_session(proposer, sid, ns, user, *guest, pid, effects)
            }
            Command::Resume { read, ns, user, pid } => self.resume_session(proposer, read, ns, user, pid, effects),
            Command::Keep(epoch) => self.inherit_session(proposer, epoch, effects),
            Command::Lost(epochs) => self.mark_sessions_lost(epochs, effects),
            Command::Close(epoch) => self.close_session(epoch, effects),
            Command::Expire(epochs) => self.expire_sessions(epochs, effects),
            Command::Join { by, room } => self.join_room_as_member(by, room, effects),
            Command::Leave { by, room } => self.leave_room_as_member(by, room, effects),
            Command::Enter { by, room } => self.enter_room_as_session(by, room, effects),
            Command::Exit { by, room } => self.exit_room_as_session(by, room, effects),
            Command::Publish { by, room, text, mid } => {
                self.publish_message(by, room, MessageContent { text, fields: "", mid: mid.as_deref() }, effects)
            }
            Command::PublishObject { by, room, text, fields, mid } => {
                self.publish_message(by, room, MessageContent { text, fields, mid: mid.as_deref() }, effects)
            }
            Command::Note { by, note } => self.set_session_note(by, note),
            Command::Disconnect { user } => self.disconnect_user(user, effects),
            Command::Ban { user, for_ms, reason } => self.ban(user, *for_ms, reason, effects),
            Command::Unban { user } => self.unban(user),
            Command::Grant { ns, user, room } => self.grant_membership(ns, user, room, effects),
            Command::Revoke { ns, user, room } => self.revoke_membership(ns, user, room, effects),
            Command::Post { ns, room, user, text, fields, mid } => self.publish_deduplicated(
                ns,
                room,
                user,
                MessageContent { text, fields, mid: mid.as_deref() },
                |state| state.refuse_ended_conversation(ns, room),
                effects,
            ),
            Command::Import(rooms) => Ok(Reply::Imported(self.import_messages(rooms))),
            Command::ImportWithIds(rooms) => Ok(self.import_messages_with_ids(rooms)),
            Command::BackfillImportIds(backfill) => {
                self.backfill_import_ids(backfill);
                Ok(Reply::Done)
            }
            Command::ImportRecords(import) => Ok(Reply::RecordsImported(self.import_records(import, effects).into())),
            Command::DeleteEntries { ns, room, entries } => self.delete_room_entries(ns, room, entries, effects),
            Command::DeleteRoom { ns, room } => self.delete_room(ns, room, effects),
            Command::DeleteUser { user } => self.delete_user(user, effects),
            Command::AwaitEnd(by) => self.mark_session_end_awaited(by),
            Command::TakeEnds(sids) => self.claim_session_ends(proposer, sids),
            Command::ForgetEnds(sids) => self.delete_session_ends(sids),
            Command::SetLimits(limits) => self.set_limits(limits),
            Command::DeclareLimits(limits) => self.declare_limits(proposer, limits),
            Command::ChangeLimits { seen, limits } => self.change_limits(seen, limits),
            Command::DeclareGrace(grace_ms) => self.declare_grace(proposer.node, *grace_ms),
            Command::ScheduleLimits { seen, next } => self.schedule_limits(seen, next),
            Command::DeclareAvailability(availability) => self.declare_availability(proposer, *availability),
            Command::Forget { node, incarnation } => self.forget_node(*node, *incarnation),
            Command::TakeDrain { force } => self.acquire_drain_token(proposer, *force, effects),
            Command::EndDrain { node } => self.release_drain_token(*node, ANY_INCARNATION, effects),
            Command::Undrain { node, incarnation } => self.release_drain_token(*node, *incarnation, effects),
            Command::Offline(users) => self.expire_presence(users, effects),
            Command::SetLevel(level) => self.raise_cluster_level(*level),
            Command::SetExpected { voters } => self.set_expected_voters(*voters),
            Command::Sweep(rooms) => self.sweep_rooms(rooms, effects),
            Command::ForgetMids(users) => self.expire_mids(users),
            Command::Shift { seen, ms } => self.apply_clock_shift(*seen, *ms),
            Command::ChangeSocket { by, change } => self.apply_socket_change(by, change, effects),
            Command::Broadcast { ns, broadcast, keep_ms } => self.store_broadcast(ns, broadcast, *keep_ms, effects),
            Command::Emit { ns, emit, keep_ms } => self.store_emit(ns, emit, *keep_ms, effects),
            Command::Edit { by, room, message, text, fields } => {
                self.edit_message(by, room, *message, text, fields, effects)
            }
            Command::PostEdit { ns, room, edit } => self.post_edit(ns, room, edit, effects),
            Command::Delete { by, room, message } => self.delete_own_message(by, room, *message, effects),
            Command::React { by, room, message, emoji, remove } => {
                self.add_or_remove_reaction(by, room, *message, emoji, *remove, effects)
            }
            Command::DeleteReactions { ns, room, messages, user } => {
                self.delete_user_reactions(ns, room, messages, user, effects)
            }
            Command::Read(marks) => self.set_read_marks(marks, effects),
            Command::Direct { by, message } => self.send_direct_message(by, message, effects),
            Command::Block { by, user, remove } => self.set_user_blocked(by, user, *remove, effects),
            Command::Describe { by, info } => self.set_profile(by, info.as_ref(), effects),
            Command::Rejoin { by, room } => self.rejoin_granted_room(by, room, effects),
            Command::ProxyDrained(epochs) => self.record_drained_proxy(epochs),
            Command::Returned { ns, user } => self.record_return(ns, user, self.clock),
            Command::Compact => self.request_compaction(),
            Command::DiskFull | Command::Noop => Ok(Reply::Done),
            Command::EndDeploy => self.end_deploy(),
            Command::UndoEnter { by, room } => self.undo_enter(by, room, effects),
            Command::DeleteTrimmed { ns, room, message } => self.delete_trimmed_message(ns, room, *message, effects),
            Command::RemoveReactions { ns, room, message, filter } => {
                self.remove_reactions(ns, room, *message, filter, effects)
            }
            Command::EnsureProfile(by) => self.ensure_profile(by, effects),
            Command::DeclareWebhook(subscription) => self.declare_webhook(proposer.node, subscription.as_ref()),
            Command::AckWebhook(id) => self.ack_webhook(*id),
            Command::SkipWebhookEvent(id) => self.skip_webhook_event(*id),
            Command::Rewritten { message, original } => self.publish_rewritten(proposer, message, original, effects),
            Command::PostDirect { ns, user, as_server, message } => {
                self.post_direct_message(ns, user, *as_server, message, effects)
            }
            Command::SetRoomData { ns, room, data } => self.set_room_data(ns, room, data.as_deref(), effects),
            Command::ChangeRoomData { ns, room, seen, .. } if self.room_data(ns, room).json != *seen => {
                Err(Refusal::DataChanged)
            }
            Command::ChangeRoomData { ns, room, data, .. } => self.set_room_data(ns, room, data.as_deref(), effects),
            Command::HideHistory { ns, room, is_hidden } => self.set_history_hidden(ns, room, *is_hidden, effects),
            Command::Mute { ns, room, user, for_ms } => self.mute_user(ns, room, user, *for_ms, effects),
            Command::Unmute { ns, room, user } => self.set_mute(ns, room, user, None, effects),
            Command::ExpireMutes => self.expire_mutes(effects),
            Command::SetProfiles { ns, profiles } => self.set_operator_profiles(ns, profiles, effects),
            Command::DescribeFromToken { by, info, token, is_recovery } => {
                self.set_profile_from_token(by, info, *token, *is_recovery, effects)
            }
            Command::Worker(command) => self.apply_worker_command(command, effects),
        }
    }
}
