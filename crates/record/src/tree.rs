//! Children and pauses.

use std::sync::Arc;

use ids::{Seq, Timestamp};
use machine::{ChildStart, EffectKeys, Parent, PauseReason, Paused, Resume, SessionUsage, Tree};

use super::{
    common::{
        digest, labels, limits, optional_u128, session, step, to_digest, to_labels, to_limits,
        to_optional_u128, to_session, to_step, to_usage, usage,
    },
    missing,
};
use proto::{envelope::Error, storage};

pub(super) fn encode(tree: &Tree) -> Box<storage::Tree> {
    Box::new(storage::Tree {
        parent: tree.parent.map(|parent| storage::redispatch::Step {
            session: session(parent.session),
            step: Some(step(parent.step)),
        }),
        children: tree.children,
        descendants: tree.descendants,
        below_steps: tree.below.steps,
        below_iterations: tree.below.iterations,
        below_usage: Some(usage(tree.below.models)),
        holds: tree.holds,
        paused: tree.paused.as_ref().map(|paused| storage::tree::Paused {
            event: paused.event.0,
            since: paused.since.0,
            until: paused.until.map(|at| at.0),
            reason: Some(encode_reason(&paused.reason)),
        }),
        first_limits: tree.first_limits.as_ref().map(limits),
        kept_until: tree.kept_until.map(|at| at.0),
        is_independent: tree.is_independent,
    })
}

pub(super) fn decode(tree: storage::Tree) -> Result<Box<Tree>, Error> {
    let parent = tree.parent.map(|parent| {
        let step = to_step(parent.step.ok_or_else(|| missing("a step"))?)?;
        Ok::<_, Error>(Parent { session: to_session(&parent.session)?, step })
    });
    let paused = tree.paused.map(|paused| {
        Ok::<_, Error>(Paused {
            event: Seq(paused.event),
            since: Timestamp(paused.since),
            until: paused.until.map(Timestamp),
            reason: decode_reason(paused.reason)?,
        })
    });
    Ok(Box::new(Tree {
        parent: parent.transpose()?,
        children: tree.children,
        descendants: tree.descendants,
        below: SessionUsage {
            steps: tree.below_steps,
            iterations: tree.below_iterations,
            models: to_usage(tree.below_usage),
            ..SessionUsage::default()
        },
        holds: tree.holds,
        paused: paused.transpose()?,
        first_limits: tree.first_limits.map(|first| to_limits(Some(first))),
        kept_until: tree.kept_until.map(Timestamp),
        is_independent: tree.is_independent,
    }))
}

pub(super) fn encode_reason(reason: &PauseReason) -> storage::PauseReason {
    storage::PauseReason { code: reason.code.clone(), limit: reason.limit, spent: reason.spent }
}

pub(super) fn decode_reason(reason: Option<storage::PauseReason>) -> Result<PauseReason, Error> {
    let storage::PauseReason { code, limit, spent } =
        reason.ok_or_else(|| missing("the reason of a pause"))?;
    Ok(PauseReason { code, limit, spent })
}

pub(super) fn encode_child(child: &ChildStart) -> Box<storage::ChildStart> {
    Box::new(storage::ChildStart {
        session: session(child.session),
        workflow: child.workflow.clone(),
        version: child.version,
        definition: digest(child.definition),
        input: child.input.clone(),
        labels: labels(&child.labels),
        branch: optional_u128(child.branch),
        budget: child.budget.as_ref().map(super::key_budget::encode),
    })
}

pub(super) fn decode_child(child: storage::ChildStart) -> Result<Box<ChildStart>, Error> {
    Ok(Box::new(ChildStart {
        session: to_session(&child.session)?,
        workflow: child.workflow,
        version: child.version,
        definition: to_digest(&child.definition)?,
        input: child.input,
        labels: to_labels(child.labels),
        branch: to_optional_u128(&child.branch)?,
        budget: child.budget.map(super::key_budget::decode),
    }))
}

pub(super) fn encode_keys(keys: &EffectKeys) -> storage::EffectKeys {
    let EffectKeys { root, branch, numbered_scopes } = *keys;
    storage::EffectKeys { root: session(root), branch: optional_u128(branch), numbered_scopes }
}

pub(super) fn decode_keys(keys: &storage::EffectKeys) -> Result<Arc<EffectKeys>, Error> {
    let (root, branch) = (to_session(&keys.root)?, to_optional_u128(&keys.branch)?);
    Ok(Arc::new(EffectKeys { root, branch, numbered_scopes: keys.numbered_scopes }))
}

pub(super) fn encode_resume(resume: &Resume) -> storage::ResumeSession {
    storage::ResumeSession {
        session: session(resume.session),
        pause: resume.pause.map(|seq| seq.0),
        raise: Some(limits(&resume.raise)),
        by: resume.by.clone(),
    }
}

pub(super) fn decode_resume(resume: storage::ResumeSession) -> Result<Box<Resume>, Error> {
    Ok(Box::new(Resume {
        session: to_session(&resume.session)?,
        pause: resume.pause.map(Seq),
        raise: to_limits(resume.raise),
        by: resume.by,
    }))
}
