//! Tells the transport which memory the result of a call takes. The library passes nothing on but the message.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use headroom::Intake;
use parking_lot::Mutex;
use rmcp::model::CallToolRequestParams;

/// The field of a call's `_meta` that has the number of its [`Ticket`]. It is removed before the call is sent.
pub(super) const TICKET: &str = "orchestra/ticket";

/// The memory of a result. The library may keep a stream after its call has ended, and that must not keep the memory.
#[derive(Clone, Default)]
pub(super) struct Room {
    pub(super) intake: Weak<Intake>,
    pub(super) bytes_max: usize,
}

/// The memory of the calls in flight, by the numbers of their tickets.
#[derive(Default)]
pub(crate) struct Tickets(Mutex<(u64, HashMap<u64, Room>)>);

/// Lets the transport find the memory of a call, until it is dropped.
pub(crate) struct Ticket<'a> {
    tickets: &'a Tickets,
    pub(crate) number: u64,
}

impl Tickets {
    pub(crate) fn issue(&self, intake: &Arc<Intake>, bytes_max: usize) -> Ticket<'_> {
        let (last, rooms) = &mut *self.0.lock();
        *last += 1;
        rooms.insert(*last, Room { intake: Arc::downgrade(intake), bytes_max });
        Ticket { tickets: self, number: *last }
    }

    /// Removes the ticket from a call. There is no room for one that has ended.
    pub(super) fn take(&self, call: &mut CallToolRequestParams) -> Room {
        let number = call.meta.as_mut().and_then(|meta| meta.remove(TICKET)?.as_u64());
        number.and_then(|number| self.0.lock().1.get(&number).cloned()).unwrap_or_default()
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.tickets.0.lock().1.remove(&self.number);
    }
}
