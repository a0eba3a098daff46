//! A connection from its first byte to a checked request.
//!
//! | file | purpose |
//! | --- | --- |
//! | `listener` | accepts, limits and tracks connections |
//! | `arrival` | the start of a connection: PROXY header and TLS |
//! | `requests` | the requests of one connection, and the checks before each response |
//! | `origins` | the check of web pages that want to connect |
//! | `idle` | connections that wait for a request; some are closed when a node fills up |
//! | `gate`, `balancers` | responses to probes, and to clients that cannot be admitted now; the interval at which balancers probe |

mod arrival;
pub mod balancers;
pub mod gate;
mod idle;
pub mod listener;
pub mod origins;
mod requests;
