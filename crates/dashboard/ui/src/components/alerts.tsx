// The alerts with their present values, and whether anybody is told of them.

import type { JSX } from 'preact';
import { get, may } from '../api';
import type * as Api from '../api.generated';
import { ms, plain, time, usd } from '../format';
import { alertLink } from '../links';
import { useLoad } from '../load';
import { useNodeNames } from '../nodes';
import { SessionsLink, sessionsIn } from './behind';
import { Panel, State, Time, type Tone } from './layout';
import { Await, useIsStale } from './loaded';
import { getSeries, isPartial, SeriesGaps } from './series';
import { regionColumn, Table } from './table';

// `delivery` is absent if no node is known to send to this receiver.
type Receiver = { name: Api.AlertDelivery['receiver']; region?: string | null; delivery?: Api.AlertDelivery };

const STATES = ['firing', 'pending', 'resolved', 'inactive'];
const RECEIVERS = { webhook: 'Webhook', heartbeat: 'Heartbeat' } as const;
const UNCONFIGURED = {
  webhook: 'Nobody is told of alerts. Set a webhook in the configuration of each node.',
  heartbeat: 'Nobody is told if the whole cluster is down. Set a heartbeat in the configuration of each node.',
};
const UNSENT = {
  webhook: 'No node reports that it sends notifications.',
  heartbeat: 'No node reports that it sends heartbeats. They stop while there is no quorum or no room on disk.',
};
const DELIVERY_TONES: Record<string, Tone> = { accepted: 'good', failing: 'bad', 'not known': 'wait' };

// A node writes durations and shares with their unit, and all else as a bare number.
function inWords({ when }: Api.Alert, value: string): string {
  if (when.startsWith('session_cost_usd')) return usd(Math.round(1e6 * Number(value)));
  return /^\w+_seconds\s/.test(when) ? ms(1000 * Number(value)) : plain(value);
}

// The value of the latest evaluation. The one that has raised the alert says nothing about the present.
export const alertValue = (alert: Api.Alert): string =>
  alert.now === null ? 'too little data now' : inWords(alert, alert.now);

const rank = ({ state, severity }: Api.Alert) => 2 * STATES.indexOf(state) + Number(severity !== 'critical');

const isSender = (delivery?: Api.AlertDelivery) => delivery !== undefined && delivery.state !== 'unconfigured';

const causeOf = ({ status }: Api.AlertDelivery) => (status ? `refused with HTTP ${status}` : 'not delivered');

// A sentence for each receiver that does not get what it is sent.
export function deliveryProblems({ deliveries = [] }: Api.AlertList): string[] {
  const sentences = deliveries.flatMap((delivery) => {
    if (!delivery.failing_since) return [];
    const what = delivery.receiver === 'webhook' ? 'Nobody is told of alerts' : 'The heartbeat does not arrive';
    const where = delivery.region ? ` in ${delivery.region}` : '';
    return `${what}${where}: ${causeOf(delivery)} since ${time(delivery.failing_since)}`;
  });
  return [...new Set(sentences)];
}

function receiversOf({ alerts, deliveries = [] }: Api.AlertList): Receiver[] {
  const regions = [...new Set([...alerts, ...deliveries].map(({ region }) => region))];
  const all: Receiver[] = regions.flatMap((region) =>
    (['webhook', 'heartbeat'] as const).flatMap((name) => {
      const found = deliveries.filter((delivery) => delivery.receiver === name && delivery.region === region);
      return (found.length > 0 ? found : [undefined]).map((delivery) => ({ name, region, delivery }));
    }),
  );
  // Where a receiver is not set up, every region and node would say the same.
  const alike = Map.groupBy(all, (receiver) =>
    receiver.delivery?.state === 'unconfigured' ? receiver.name : receiver,
  );
  return [...alike.values()].flatMap((rows) => {
    const region = [...new Set(rows.map((receiver) => receiver.region))].join(', ');
    return rows.slice(0, 1).map((first) => ({ ...first, region }));
  });
}

function detailsOf({ name, delivery }: Receiver): string {
  if (!delivery) return UNSENT[name];
  if (delivery.state === 'unconfigured') return UNCONFIGURED[name];
  if (delivery.state === 'untried') return 'Nothing was sent since the node started, so it may or may not work.';
  if (!delivery.failing_since) return '';
  const consequence = name === 'webhook' ? 'Nobody is told of alerts.' : 'Its receiver will take the cluster for down.';
  const cause = `${causeOf(delivery)}${delivery.status ? '' : "; the node's log says why"}`;
  return `${consequence} Attempts have failed since ${time(delivery.failing_since)}. The last one was ${cause}.`;
}

function Receivers({ list }: { list: Api.AlertList }): JSX.Element {
  const rows = receiversOf(list);
  const nodes = useNodeNames(list.deliveries?.filter(isSender).map(({ region }) => region));
  const state = ({ delivery }: Receiver) => {
    const name = delivery?.state.replace('unconfigured', 'not set up') ?? 'not known';
    return <State name={name} tone={DELIVERY_TONES[name] ?? 'quiet'} />;
  };
  return (
    <Panel title="Who is told">
      <Table
        rows={rows}
        keyOf={({ name, region, delivery }) => `${name} ${region} ${delivery?.node}`}
        empty="No region has answered."
        columns={[
          [
            'Receiver',
            (receiver) => (
              <>
                <strong>{RECEIVERS[receiver.name]}</strong>
                <small>{detailsOf(receiver)}</small>
              </>
            ),
            'text',
          ],
          regionColumn(rows),
          ['State', state],
          ['Last attempt', ({ delivery }) => delivery?.attempted_at && <Time at={delivery.attempted_at} />],
          may('cluster.read') && [
            'Sent by',
            ({ delivery, region }) => (isSender(delivery) ? nodes.name(delivery?.node, region) : null),
          ],
        ]}
      />
    </Panel>
  );
}

// Shows no error if the load fails: the name of the alert leads to the same measurements, and that page shows it.
function AlertSessions({ subject, region }: { subject: Api.AlertSubject; region?: string | null }): JSX.Element | null {
  const { indicator, covers, period, failures: failed, limit_ms: fromMs } = subject;
  const parameters = { indicator, ...covers, window: period.name, region, points: 'false' };
  const { data } = useLoad(['series', parameters], (signal) => getSeries(parameters, signal));
  const list = data && sessionsIn(data, { failed, fromMs });
  if (!list) return null;
  return (
    <small>
      <SessionsLink list={list} />
    </small>
  );
}

function Name({ alert }: { alert: Api.Alert }): JSX.Element {
  const { subject, state, region, action, runbook_url: url } = alert;
  // The measurements of a rule are those of its present window, which a resolved alert has left.
  const isLinked = subject && ['firing', 'pending'].includes(state) && may('sla.read');
  const name = <strong>{alert.alert}</strong>;
  return (
    <>
      {isLinked ? <a href={alertLink(alert)}>{name}</a> : name} <span class="kind">{alert.severity}</span>
      <small>
        <code>{alert.when}</code>
      </small>
      {isLinked && may('sessions.read') && <AlertSessions subject={subject} region={region} />}
      <small>
        {action}{' '}
        {url && /^(https?:)?\//.test(url) && (
          <a class="chip" href={url} rel="noreferrer">
            Runbook
          </a>
        )}
      </small>
    </>
  );
}

function AlertTable({ alerts, empty, told }: { alerts: Api.Alert[]; empty: string; told?: boolean }): JSX.Element {
  const value = (alert: Api.Alert) => (
    <>
      <strong>{alertValue(alert)}</strong>
      {alert.evaluated_at && (
        <small>
          at <Time at={alert.evaluated_at} />
        </small>
      )}
    </>
  );
  const state = (alert: Api.Alert) => {
    const since = alert.state === 'resolved' ? alert.resolved_at : alert.since;
    return (
      <>
        <State name={alert.state} />
        {since && (
          <small>
            since <Time at={since} />
          </small>
        )}
      </>
    );
  };
  const notified = (alert: Api.Alert) =>
    alert.state === 'pending' ? null : (
      <State name={alert.notified ? 'sent' : 'not sent'} tone={alert.notified ? 'good' : 'wait'} />
    );
  return (
    <Table
      rows={alerts.toSorted((a, b) => rank(a) - rank(b))}
      keyOf={({ alert, region }) => JSON.stringify([alert, region])}
      empty={empty}
      columns={[
        ['Alert', (alert) => <Name alert={alert} />, 'text'],
        regionColumn(alerts),
        ['State', state],
        ['Value', value],
        told === true && ['Notification', notified],
      ]}
    />
  );
}

function Alerts({ list }: { list: Api.AlertList }): JSX.Element {
  const { active = [], inactive = [] } = Object.groupBy(list.alerts, ({ state }) =>
    state === 'inactive' ? state : 'active',
  );
  const known = isPartial(list) ? 'Those that have answered know of no active alert.' : 'No alert is active.';
  const none = useIsStale() ? 'No alert was active when this was last read.' : known;
  return (
    <Panel title="Alerts">
      <SeriesGaps series={list} what="alerts" />
      <AlertTable alerts={active} empty={none} told />
      <details class="fold">
        <summary>Inactive rules ({new Set(inactive.map(({ alert }) => alert)).size})</summary>
        <AlertTable alerts={inactive} empty="No rule is inactive." />
      </details>
    </Panel>
  );
}

export function AlertPanels(): JSX.Element {
  const loaded = useLoad(['alerts'], (signal) => get<Api.AlertList>('/v1/alerts', signal));
  return (
    <Await loaded={loaded}>
      {(list) => (
        <>
          <Alerts list={list} />
          <Receivers list={list} />
        </>
      )}
    </Await>
  );
}
