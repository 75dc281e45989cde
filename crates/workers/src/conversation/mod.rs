//! Conversations as their turns see them, be those agents of workflows or tasks of workers.
//!
//! A task that takes a turn needs little of the protocol beyond its journal:
//!
//! 1. The leader saves its first result, with the state and the summary. It refers to the exchanges, which are added
//!    whenever it is read. So every run of the handler has the same history, and that is stored only once.
//! 2. Around a question or a child, when other turns may pass, the worker reads and saves the state.
//! 3. Its last part says what it has said and changed. The commit that completes the task adds that.
//!
//! The history changes only after a run whose model has refused it.

mod history;
mod omissions;
mod refusal;
mod requests;
mod reruns;
mod turn;

pub use self::{
    history::{Question, Summary, UsedTool, Window, cut, late_note, tokens},
    requests::{ApprovalId, WITHDRAWN, withdraw},
    turn::{add_exchange, opening, results},
};
pub(crate) use self::{
    requests::answer,
    turn::{OPENING, Pin},
};
