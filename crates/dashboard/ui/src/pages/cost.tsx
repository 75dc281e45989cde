// What the models have cost, over time and by who has used them.

import type { JSX } from 'preact';
import type { Trend } from '../api.generated';
import { Chart, type Line, PALETTE } from '../components/chart';
import { Await, Head, Meter, Missing, Panel, Stat, Tabs } from '../components/layout';
import { getSeries, sessionsOf, Windows } from '../components/series';
import { Table } from '../components/table';
import { count, percent, sum, usd } from '../format';
import { useLoad } from '../load';
import { go, link, type PageProps } from '../location';

const GROUPS = ['workflow', 'provider', 'role', 'tenant', 'region'].map((name): [string, string] => [name, name]);

// Stacked bars of the dearest groups, and one for all the others.
function stack({ total }: Trend, dearest: Trend['groups']): Line[] {
  const named = dearest.slice(0, PALETTE.length - 1);
  const costs = (points: Trend['total']['points']) => points.map((point) => point.cost_microusd);
  const upTo = (end: number) =>
    total.points.map((_, slot) => sum(named.slice(0, end), ({ points }) => points[slot]?.cost_microusd ?? 0));
  const lines = named.map(
    ({ name, points }, place): Line => ({
      label: name || 'none',
      values: upTo(place + 1),
      own: costs(points),
      color: PALETTE[place] ?? '',
      shape: 'bars',
    }),
  );
  return [{ label: 'All', values: costs(total.points), color: '--quiet', shape: 'bars' }, ...lines.reverse()];
}

export function Cost({ query }: PageProps): JSX.Element {
  const [window, by] = [query.get('window') || '24h', query.get('by') || 'workflow'];
  const loaded = useLoad(String(query), (signal) => getSeries({ indicator: 'agent_response', window, by }, signal));
  return (
    <>
      <Head title="Cost" about="Of models, at the prices in the configuration.">
        <Windows current={window} />
      </Head>
      <Await loaded={loaded}>
        {(series) => {
          const { cost_microusd: cost, tokens_in: sent, tokens_out: received, n, points } = series.total;
          const groups = series.groups.toSorted((a, b) => b.cost_microusd - a.cost_microusd);
          return (
            <>
              <Missing what="costs" from={[series]} />
              <div class="stats">
                <Stat label="Cost" value={usd(cost)}>
                  in {window}
                </Stat>
                <Stat label="Answers" value={count(n)}>
                  {usd(n ? Math.round(cost / n) : null)} each
                </Stat>
                <Stat label="Tokens in" value={count(sent)} />
                <Stat label="Tokens out" value={count(received)} />
              </div>
              <Panel
                title={`By ${by}`}
                aside={<Tabs compact label="Groups" parameter="by" current={by} options={GROUPS} />}
              >
                <Chart
                  label={`${usd(cost)} in ${window}`}
                  points={points}
                  lines={stack(series, groups)}
                  format={usd}
                  height={240}
                  onPick={(index) => go(sessionsOf(series, index, {}))}
                />
                <Table
                  rows={groups}
                  empty="No model was called."
                  columns={[
                    [
                      'Name',
                      ({ name }) =>
                        by === 'workflow' ? <a href={link('/sessions', { workflow: name })}>{name}</a> : name || 'none',
                      'text',
                    ],
                    ['Answers', (group) => count(group.n), 'number'],
                    ['Tokens in', (group) => count(group.tokens_in), 'number'],
                    ['Tokens out', (group) => count(group.tokens_out), 'number'],
                    ['Cost', (group) => usd(group.cost_microusd), 'number'],
                    [
                      'Share',
                      (group) => (
                        <span class="share">
                          <Meter share={group.cost_microusd / (cost || 1)} />{' '}
                          {percent(group.cost_microusd / (cost || 1), 0)}
                        </span>
                      ),
                    ],
                  ]}
                />
                {series.groups_omitted > 0 && (
                  <p class="quiet">And {count(series.groups_omitted)} with fewer answers.</p>
                )}
              </Panel>
            </>
          );
        }}
      </Await>
    </>
  );
}
