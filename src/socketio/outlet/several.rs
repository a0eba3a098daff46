//! Several events at once. They leave as one [burst](crate::client::packet::burst) if that is possible.

use socketioxide::handler::Value;

use super::{Encoded, Lost, Outlet, Prefix};
use crate::client::packet::burst::Burst;

/// The burst that was framed last. The sockets of a room mostly get the same events, and then share it.
#[derive(Default)]
pub struct LastBurst {
    ns: String,
    events: Vec<Encoded>,
    /// `None` if these events cannot be a burst.
    burst: Option<Burst>,
}

impl LastBurst {
    /// The burst of these events in this namespace, if they can be one.
    fn of(&mut self, ns: &str, events: &[Encoded]) -> Option<&Burst> {
        // The addresses are enough: a clone shares its text, and `self.events` keeps that text in its place.
        let is_clone = |(a, b): (&Encoded, &Encoded)| std::ptr::eq::<str>(&*a.0, &*b.0);
        if self.ns != ns || self.events.len() != events.len() || !self.events.iter().zip(events).all(is_clone) {
            let (head, texts) = (format!("42{}", Prefix(ns)), events.iter().map(|event| &*event.0));
            let burst = events.iter().all(|event| event.1.is_none()).then(|| Burst::new(&head, texts)).flatten();
            *self = Self { ns: ns.to_owned(), events: events.to_vec(), burst };
        }
        self.burst.as_ref()
    }
}

impl Outlet {
    /// Queues events in their order.
    ///
    /// # Errors
    /// The same as for [`Outlet::event`].
    pub fn events(&self, events: &[Encoded], last: &mut LastBurst) -> Result<(), Lost> {
        if events.len() > 1
            && let Some(bursts) = self.transport.bursts()
            && let Some(burst) = last.of(self.socket.ns(), events)
            && burst.frames.len() <= self.limit
        {
            let send = |placeholder: String| self.adapter.send(&self.socket, Value::Str(placeholder.into(), None));
            return self.queue(burst.frames.len(), 0, || bursts.queue(burst, send));
        }
        events.iter().try_for_each(|event| self.event(event))
    }
}
