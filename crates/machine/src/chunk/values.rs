//! The values of a command that may be large.

use alloc::{sync::Arc, vec, vec::Vec};

use ids::SessionId;

use super::manifest::MANIFEST_BYTES_MIN;
use crate::{
    Approval, Command, Decision, Opening, Reply, Resolution, SavedResult, Value, is_chunked, limits,
};

impl Resolution {
    /// The values that a session stores of it.
    pub fn values(&self) -> impl Iterator<Item = &Value> {
        let (values, results): (&[Value], &[SavedResult]) = match self {
            Self::Completed(value) | Self::Renewed(value) | Self::Called { answer: value, .. } => {
                (core::slice::from_ref(value), &[])
            }
            Self::Child(child) => (core::slice::from_ref(&child.input), &[]),
            Self::Opened(opening) => match &opening.child {
                Some(child) => (core::slice::from_ref(&child.input), &[]),
                None => (opening.wait.value.as_slice(), &[]),
            },
            Self::Replied(reply) => (core::slice::from_ref(&reply.output), &[]),
            Self::Items(items) => (items, &[]),
            Self::Saved { results, .. } => (&[], results),
            Self::Failed { .. }
            | Self::Skipped
            | Self::Entered
            | Self::Chosen(_)
            | Self::Again(_)
            | Self::Waiting { .. }
            | Self::Suspended(_) => (&[], &[]),
        };
        values.iter().chain(results.iter().filter_map(|saved| saved.result.as_ref().ok()))
    }

    fn values_mut(&mut self) -> Vec<&mut Value> {
        match self {
            Self::Completed(value) | Self::Renewed(value) | Self::Called { answer: value, .. } => vec![value],
            Self::Child(child) => vec![&mut child.input],
            Self::Opened(opening) => {
                let Opening { wait, child } = &mut **opening;
                wait.value.iter_mut().chain(child.as_mut().map(|child| &mut child.input)).collect()
            }
            Self::Replied(reply) => {
                let Reply { output, exchange, notes, .. } = &mut **reply;
                let mut values = vec![output, &mut exchange.question, &mut exchange.answer];
                values.extend(notes.state.iter_mut().chain(&mut notes.summary));
                values
            }
            Self::Items(items) => items.iter_mut().collect(),
            Self::Saved { results, .. } => {
                results.iter_mut().filter_map(|saved| saved.result.as_mut().ok()).collect()
            }
            Self::Failed { .. }
            | Self::Skipped
            | Self::Entered
            | Self::Chosen(_)
            | Self::Again(_)
            | Self::Waiting { .. }
            | Self::Suspended(_) => Vec::new(),
        }
    }
}

impl Command {
    /// The values that a proposer replaces with manifests if they are too large.
    ///
    /// A schedule's input is always small. The values of a history are in their stored form already.
    pub fn values_mut(&mut self) -> Vec<&mut Value> {
        match self {
            Self::StartSession(start) => vec![&mut Arc::make_mut(start).input],
            Self::ResolveStep(resolve) => {
                let mut values = resolve.resolution.values_mut();
                values.extend(resolve.report.as_mut().and_then(|report| report.transcript.as_mut()));
                values
            }
            Self::Signal { payload: value, .. }
            | Self::Approve { approval: Approval { decision: Decision::Edit(value), .. }, .. } => vec![value],
            Self::Once { command: Some(command), .. } | Self::Named { command, .. } => command.values_mut(),
            _ => Vec::new(),
        }
    }

    /// Passes the values of [`Command::values_mut`] to `visit`, and returns the session that they are for.
    pub fn visit_values(&self, visit: &mut dyn FnMut(&Value)) -> Option<SessionId> {
        match self {
            Self::StartSession(start) => {
                visit(&start.input);
                Some(start.session)
            }
            Self::ResolveStep(resolve) => {
                let transcript = resolve.report.as_ref().and_then(|report| report.transcript.as_ref());
                let exchange = match &resolve.resolution {
                    Resolution::Replied(reply) => Some(reply.conversation_values()),
                    _ => None,
                };
                resolve
                    .resolution
                    .values()
                    .chain(exchange.into_iter().flatten())
                    .chain(transcript)
                    .for_each(visit);
                Some(resolve.session)
            }
            Self::Signal { session, payload: value, .. }
            | Self::Approve { session, approval: Approval { decision: Decision::Edit(value), .. }, .. } => {
                visit(value);
                Some(*session)
            }
            Self::Named { command, .. } => command.visit_values(visit),
            Self::Once { command, .. } => command.as_ref()?.visit_values(visit),
            Self::PutDefinition(_)
            | Self::ApplyWorkflow { .. }
            | Self::Unreferenced { .. }
            | Self::Redispatch(_)
            | Self::GiveBack(_)
            | Self::ClaimKey { .. }
            | Self::CountStopped { .. }
            | Self::Ledger(_)
            | Self::Suspect { .. }
            | Self::Approve { .. }
            | Self::Cancel { .. }
            | Self::Retry { .. }
            | Self::Pause { .. }
            | Self::Resume { .. }
            | Self::Correct { .. }
            | Self::Import { .. }
            | Self::Delete { .. }
            | Self::SetArchiving(_)
            | Self::Archived(_)
            | Self::ImportSession { .. }
            | Self::FireTimers
            | Self::CheckDigest { .. }
            | Self::ClearCache { .. }
            | Self::Memory { .. }
            | Self::DeleteConversation { .. }
            | Self::Schedule { .. }
            | Self::LimitQueue { .. }
            | Self::Token(_)
            | Self::LimitTenant { .. }
            | Self::RecordRegionUse(_)
            | Self::ResumeTenant { .. }
            | Self::Tenant { .. }
            | Self::Tally
            | Self::Names(_)
            | Self::World(_)
            | Self::Finalize { .. }
            | Self::BeginEpoch { .. }
            | Self::SetDegraded(_)
            | Self::SetDrained { .. }
            | Self::Versions(_)
            | Self::Review { .. }
            | Self::RecordOwnership { .. }
            | Self::Audit(_)
            | Self::PutChunk(_)
            | Self::Alert { .. } => None,
        }
    }

    /// Whether the texts in the command are, together, more than it should hold itself.
    #[must_use]
    pub fn needs_chunks(&self) -> bool {
        let mut bytes = 0;
        self.visit_values(&mut |value| {
            if value.len() > MANIFEST_BYTES_MIN && !is_chunked(value) {
                bytes += value.len();
            }
        });
        bytes > limits::VALUE_BYTES_MAX
    }
}
