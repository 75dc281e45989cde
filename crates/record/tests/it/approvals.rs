//! The rules of approvals, and those who decide them.

use ids::{Digest, Seq, Timestamp};
use machine::{
    Approval, ApprovalRule, Approver, Command, Decision, Event, EventData, Key, NodeKind, Row, Wait,
    event_digest,
};

use crate::values::{definition, session};

/// The bytes of each value, which are checked to decode to it.
pub(crate) fn encodings() -> Vec<(&'static str, Vec<u8>)> {
    let ann = Box::new(Approver { subject: "ann".into(), role: "finance".into(), credential: "t1".into() });
    let approval =
        Approval { decision: Decision::Approve, by: "t".into(), approver: Some(ann.clone()), question: None };
    let mut definition = definition();
    let by = Some(Box::new(ApprovalRule { role: Some("finance".into()), excludes_starter: true, count: 2 }));
    definition.nodes[0].kind = NodeKind::Wait(Wait::Approval { subject: None, by, timeout_ms: 0 });
    let commands = [
        ("command Approve by a person", Command::Approve { session: session(), step: None, approval }),
        ("command PutDefinition with approvers", Command::PutDefinition(definition.into())),
    ];
    let decided = EventData::ApprovalDecided {
        decision: "approve".into(),
        value: None,
        reason: String::new(),
        by: "t".into(),
        approver: Some(ann.clone()),
        question: None,
    };
    let given = EventData::ApprovalGiven { approver: ann, previous: Some(Seq(3)) };

    let mut encodings = Vec::new();
    for (name, command) in commands {
        let bytes = record::encode_command(&command);
        assert_eq!(record::decode_command(&bytes).unwrap(), command, "{name}");
        encodings.push((name, bytes.to_vec()));
    }
    for (name, data) in [("row approval_decided by a person", decided), ("row approval_given", given)] {
        let event = Event { seq: Seq(4), at: Timestamp(5), step: None, data };
        let digest = event_digest(Digest([9; 32]), &event);
        let row = Row::Event(event.into(), digest);
        let bytes = record::encode_row(&row);
        assert_eq!(record::decode_row(&Key::Event(session(), Seq(4)), &bytes).unwrap(), row, "{name}");
        encodings.push((name, bytes.to_vec()));
    }
    encodings
}
