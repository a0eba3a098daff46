//! Engine.IO sessions, whichever connections carry them.
//!
//! | file | purpose |
//! | --- | --- |
//! | `ask`, `engine` | the request layer before socketioxide: operation and session of a request, and the part that answers |
//! | `transport`, `transports` | one record per session, the handle of all layers above; the table of all |
//! | `poll`, `post` | long-polling: how a poll waits and ends, how a post is read |
//! | `handshake`, `upgrade` | the answer to a WebSocket handshake; the upgrade from long-polling to a WebSocket |
//! | `inherited` | sessions of the process before this one, after an upgrade in place |
//! | `relay`, `tunnel` | requests for sessions of other nodes, passed on to those nodes |
//! | `tag` | the id of a session that polls, which names its node |

pub(crate) mod ask;
pub mod engine;
mod handshake;
pub(crate) mod inherited;
mod poll;
mod post;
pub mod relay;
pub mod tag;
pub mod transport;
pub mod transports;
pub(super) mod tunnel;
mod upgrade;
