//! Connection limit of the admin port. At the limit, the connection that has been idle for longest is evicted, so
//! nobody can lock operators out by opening connections.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Largest number of open connections. One more evicts the connection that has been idle for longest.
const CONNECTIONS_MAX: usize = 256;

/// All open connections. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Callers(Arc<Mutex<OpenCalls>>);

#[derive(Debug, Default)]
struct OpenCalls {
    /// Counter that orders connections and requests.
    next: u64,
    open: Vec<OpenCall>,
}

#[derive(Debug)]
struct OpenCall {
    id: u64,
    /// Sequence number of its last request, or of the connection itself before the first request.
    last: u64,
    gives_way: CancellationToken,
}

/// Registration of an open connection, which is removed on drop.
#[derive(Debug)]
pub struct Call {
    callers: Callers,
    id: u64,
    /// Cancelled when the connection is evicted: it has to close as soon as its current response is sent.
    pub gives_way: CancellationToken,
}

impl Callers {
    pub fn enter(&self) -> Call {
        let mut calls = self.0.lock();
        if calls.open.len() >= CONNECTIONS_MAX {
            // An evicted connection stays open while it still sends a response, so it is skipped and the next one is
            // evicted.
            let quiet = calls.open.iter().filter(|call| !call.gives_way.is_cancelled()).min_by_key(|call| call.last);
            quiet.inspect(|call| call.gives_way.cancel());
        }
        let (id, gives_way) = (calls.number(), CancellationToken::new());
        calls.open.push(OpenCall { id, last: id, gives_way: gives_way.clone() });
        Call { callers: self.clone(), id, gives_way }
    }
}

impl OpenCalls {
    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

impl Call {
    /// Records a request on this connection.
    pub fn asks(&self) {
        let mut calls = self.callers.0.lock();
        let now = calls.number();
        calls.open.iter_mut().filter(|call| call.id == self.id).for_each(|call| call.last = now);
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.callers.0.lock().open.retain(|call| call.id != self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quietest_gives_way() {
        let callers = Callers::default();
        let mut calls: Vec<Call> = (0..CONNECTIONS_MAX).map(|_| callers.enter()).collect();
        calls[0].asks();
        let late = callers.enter();
        let closed = |calls: &[Call]| calls.iter().filter(|call| call.gives_way.is_cancelled()).count();
        assert!(calls[1].gives_way.is_cancelled() && closed(&calls) == 1);
        calls.remove(1);
        assert!(!late.gives_way.is_cancelled());
        let _later = callers.enter();
        assert!(calls[1].gives_way.is_cancelled() && !calls[0].gives_way.is_cancelled());
    }
}
