//! Values of the ledger.

use std::sync::Arc;

use ids::Timestamp;
use machine::{
    Call, Charge, Command, Definition, Key, Month, Node, NodeKind, Pricing, Row, SessionRow, StartSession,
    StepRow, TokenDetails,
    ledger::{
        Account, Attribution, BilledCall, CallCursor, Cell, CellRow, Counts, Detail, Head, Indicator,
        LedgerUpdate, Series, SourceRow, Span, Spending,
    },
};

use crate::values::{definition, session, start, step, usage};

fn charge(pricing: Pricing) -> Charge {
    let token_details = TokenDetails { cached: 801, cache_written: 802, reasoning: 803, estimated: true };
    Charge { usage: usage(), token_details, pricing, is_interrupted: true }
}

fn labels() -> Vec<(String, String)> {
    vec![("team".into(), "red".into())]
}

fn series(indicator: Indicator) -> Series {
    let [tenant, workflow, root_workflow, role, provider, model, node] =
        ["t", "w", "root", "r", "p", "m", "n"].map(String::from);
    Series {
        indicator,
        tenant,
        workflow,
        version: 804,
        root_workflow,
        role,
        provider,
        model,
        node,
        labels: labels(),
    }
}

fn counts() -> Counts {
    let spending = Spending {
        usage: usage(),
        tokens_cached: 805,
        tokens_cache_written: 806,
        tokens_reasoning: 807,
        calls: 808,
        unpriced_calls: 809,
        estimated_calls: 810,
        interrupted_calls: 811,
        repeated_attempts: 850,
        cache_hits: 812,
        saved_microusd: 813,
    };
    let mut counts = Counts { good: 814, bad: 815, spending, ..Counts::default() };
    for (micros, count) in [(0, 1), (816, 817), (818_000_000, 2)] {
        counts.durations.record_n(micros, count);
    }
    counts
}

fn billed_call() -> BilledCall {
    BilledCall {
        at: Timestamp(841),
        session: Some(session()),
        step: Some(step()),
        series: series(Indicator::AgentResponse),
        latency_ms: 842,
        failure: Some("cut".into()),
        charge: charge(Pricing::Table),
    }
}

pub(crate) fn commands() -> Vec<Command> {
    let cell = |span| Cell { span, slot: 819, series: series(Indicator::ApiLatency), counts: counts() };
    let empty =
        |indicator| Cell { series: Series::new(indicator), counts: Counts::default(), ..cell(Span::Minute) };
    let calls = Pricing::ALL.map(|pricing| Call { charge: Some(charge(pricing)), ..Call::default() }).into();
    let updates = [
        LedgerUpdate::Tick { tick_ms: 820, labels: vec!["team".into()], counts_gap: true },
        LedgerUpdate::Measure { source: 821, batch: 822, cells: Indicator::ALL.map(empty).into() },
        LedgerUpdate::CarryOver { cells: Span::ALL.map(cell).into(), is_last: true },
        LedgerUpdate::Calls { id: 823, at: Timestamp(824), tenant: "t".into(), role: "r".into(), calls },
        LedgerUpdate::Salvage(vec![(
            CallCursor { tenant: "t".into(), at: billed_call().at, origin: 848, number: 849 },
            billed_call(),
        )]),
    ];
    let first = definition().nodes.remove(0);
    let repairs = NodeKind::Loop { block: 1, iterations_max: 825, fail_when_exhausted: false, repairs: true };
    let spec = r#"{"when":"true","task":{"agent":{"role":"writer","prompt":"p"}}}"#.into();
    let nodes =
        vec![Node { kind: repairs, ..first.clone() }, Node { spec, role: Some("writer".into()), ..first }];
    let others = [
        Command::PutDefinition(Arc::new(Definition { nodes, ..definition() })),
        Command::StartSession(Arc::new(StartSession { version: 826, ..start() })),
        Command::Correct { session: session(), definition: definition().hash, version: 827 },
    ];
    updates.into_iter().map(|update| Command::Ledger(Box::new(update))).chain(others).collect()
}

pub(crate) fn rows(session_row: &SessionRow, step_row: StepRow) -> Vec<(Key, Row)> {
    let head = Head {
        since: Timestamp(828),
        ticked_at: Timestamp(829),
        tick_ms: 830,
        labels: vec!["team".into()],
        is_carried_over: true,
        calls: 831,
        first_open_minute: 832,
        first_slots: [833, 834, 835, 836],
        first_outage: Timestamp(837),
        first_call: CallCursor { tenant: "t".into(), at: Timestamp(838), origin: 839, number: 840 },
    };
    let call = billed_call();
    let account = Account {
        is_kept: true,
        version: 843,
        attribution: Attribution { root_workflow: "root".into(), labels: labels() }.shared(),
        awaits_work: true,
        has_ended: true,
        worked_micros: 844,
        running_since: Some(Timestamp(845)),
        timers: 846,
        running_children: 847,
    };
    let with = |account| {
        (Key::Session(session()), Row::Session(Arc::new(SessionRow { account, ..session_row.clone() })))
    };
    let cell =
        Row::Cell(Arc::new(CellRow { series: Arc::new(series(Indicator::Recovery)), counts: counts() }));
    vec![
        (Key::LedgerHead, Row::LedgerHead(Arc::new(head))),
        (Key::LedgerSource(1), Row::LedgerSource(SourceRow { batch: 848, at: Timestamp(849) })),
        (Key::OpenCell(1, "t".into(), 2), cell.clone()),
        (Key::Cell(Span::Day, 1, Detail::Full, "t".into(), 2), cell),
        (Key::Outage(Timestamp(851)), Row::Outage(Timestamp(850), true)),
        (Key::BilledCall(Month(0), "t".into(), call.at, 1, 2), Row::BilledCall(Box::new(call))),
        with(account),
        with(Account { is_kept: true, ..Account::default() }),
        (
            Key::Step(session(), step()),
            Row::Step(Box::new(StepRow { recovering_since: Some(0), ..step_row })),
        ),
    ]
}
