//! Dispatches each command to the function that executes it.

use super::{Proposer, State};
use crate::command::{Command, Effect, Incarnation, Refusal, Reply, Said};

impl State {
    pub(super) fn dispatch(
        &mut self,
        by: Proposer,
        command: &Command,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        match command {
            Command::Started(info) => self.started(by, info, effects),
            Command::Down { node, incarnation } => self.down(*node, *incarnation, effects),
            Command::Removed { node } => self.removed(*node, effects),
            Command::Open { sid, ns, user, guest, pid } => self.open(by, sid, ns, user, *guest, pid, effects),
            Command::Resume { read, ns, user, pid } => self.resume(by, read, ns, user, pid, effects),
            Command::Keep(holder) => self.keep(by, holder, effects),
            Command::Lost(holders) => self.lose(holders, effects),
            Command::Close(holder) => self.close(holder, effects),
            Command::Expire(holders) => self.expire(holders, effects),
            Command::Join { by, room } => self.join(by, room, effects),
            Command::Leave { by, room } => self.leave(by, room, effects),
            Command::Enter { by, room } => self.enter(by, room, effects),
            Command::Exit { by, room } => self.exit(by, room, effects),
            Command::Publish { by, room, text, mid } => {
                self.publish(by, room, Said { text, fields: "", mid: mid.as_deref() }, effects)
            }
            Command::PublishObject { by, room, text, fields, mid } => {
                self.publish(by, room, Said { text, fields, mid: mid.as_deref() }, effects)
            }
            Command::Note { by, note } => self.note(by, note),
            Command::Disconnect { user } => self.disconnect(user, effects),
            Command::Ban { user, for_ms, reason } => self.ban(user, *for_ms, reason, effects),
            Command::Unban { user } => self.unban(user),
            Command::Grant { ns, user, room } => self.grant(ns, user, room, effects),
            Command::Revoke { ns, user, room } => self.revoke(ns, user, room, effects),
            Command::Post { ns, room, user, text, fields, mid } => {
                self.say(ns, room, user, Said { text, fields, mid: mid.as_deref() }, |_| true, effects)
            }
            Command::DeleteEntries { ns, room, entries } => self.delete_entries(ns, room, entries, effects),
            Command::DeleteRoom { ns, room } => self.delete_room(ns, room, effects),
            Command::DeleteUser { user } => self.delete_user(user, effects),
            Command::AwaitEnd(by) => self.await_end(by),
            Command::TakeEnds(sids) => self.take_ends(by, sids),
            Command::ForgetEnds(sids) => self.forget_ends(sids),
            Command::SetLimits(limits) => self.set_limits(limits),
            Command::TakeDrain { force } => self.take_drain(by, *force, effects),
            Command::EndDrain { node } => self.end_drain(*node, Incarnation::MAX, effects),
            Command::Undrain { node, incarnation } => self.end_drain(*node, *incarnation, effects),
            Command::Offline(users) => self.offline(users, effects),
            Command::SetLevel(level) => self.set_level(*level),
            Command::SetExpected { voters } => self.set_expected(*voters),
            Command::Sweep(rooms) => self.sweep(rooms, effects),
            Command::ForgetMids(users) => self.forget_old_mids(users),
            Command::Shift { seen, ms } => self.shift(*seen, *ms),
            Command::ChangeSocket { by, change } => self.change_socket(by, change, effects),
            Command::Broadcast { ns, broadcast, keep_ms } => self.broadcast(ns, broadcast, *keep_ms, effects),
            Command::Edit { by, room, message, text, fields } => self.edit(by, room, *message, (text, fields), effects),
            Command::Delete { by, room, message } => self.delete_own(by, room, *message, effects),
            Command::React { by, room, message, emoji, remove } => {
                self.react(by, room, *message, (emoji, *remove), effects)
            }
            Command::DeleteReactions { ns, room, messages, user } => {
                self.delete_reactions(ns, room, messages, user, effects)
            }
            Command::Read(marks) => self.set_marks(marks, effects),
            Command::Direct { by, message } => self.direct(by, message, effects),
            Command::Block { by, user, remove } => self.block(by, user, *remove, effects),
            Command::Describe { by, info } => self.describe(by, info.as_ref()),
            Command::Rejoin { by, room } => self.rejoin(by, room, effects),
        }
    }
}
