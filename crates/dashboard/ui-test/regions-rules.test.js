// What the page Regions says about a loss, and where it would move sessions, in states that take long to bring about.

import assert from 'node:assert/strict';
import { registerHooks } from 'node:module';
import { test } from 'node:test';

// The source leaves the extensions of its imports to the bundler.
registerHooks({
  resolve: (name, context, next) => next(context.parentURL?.endsWith('.ts') ? `${name}.ts` : name, context),
});
const { forecast, isWitnessUnplaced } = await import('../ui/src/pages/regions/loss.ts');
const { destinations } = await import('../ui/src/pages/regions/destinations.ts');

const copy = (location, state = 'following', more = {}) => {
  const answering = state === 'unreachable' ? 0 : 1;
  return {
    location,
    state,
    behind_ms: 0,
    silent_ms: null,
    nodes: 1,
    answering,
    voters: 1,
    working: answering,
    drained: false,
    ...more,
  };
};
const [eu, us, ap] = [copy('eu', 'owner'), copy('us'), copy('ap')];
const witnessed = { partner: { witness: {} } };

function sessions(copies, more = {}) {
  const acting = copies.filter(({ state }) => state === 'owner').length;
  return { name: 'eu', acting, clusters: copies.length, geo_by_default: true, standby: witnessed, copies, ...more };
}

const worldOf = (region, more = {}) => ({
  regions: [region],
  witness: copy(null, 'owner'),
  witness_voters: { witness: 1 },
  witness_needs: [],
  ...more,
});

const drained = (copy) => ({ ...copy, drained: true });
const gone = (location) => copy(location, 'unreachable');

// biome-ignore format: it is a table.
const LOSSES = [
  ['two standbys', 'eu', sessions([eu, us, ap]), 'good', /move to us or ap by themselves.*Nothing acknowledged/],
  ['one standby', 'eu', sessions([eu, us]), 'good', /move to us by themselves/],
  ['a drained standby', 'eu', sessions([eu, drained(us), ap]), 'good', /move to ap by/],
  ['only a drained standby', 'eu', sessions([eu, drained(us)]), 'good', /move to us by/],
  ['the other standby down', 'eu', sessions([eu, us, gone('ap')]), 'bad', /force us .* other standby cannot be asked/],
  ['the other standby never seen', 'eu', sessions([eu, us, gone(null)]), 'bad', /force us/],
  ['no standby that follows', 'eu', sessions([eu, copy('us', 'diverged')]), 'bad', /no standby follows/],
  ['an owner that is alone', 'eu', sessions([eu, us], { alone: true }), 'bad', /force us .* gone on alone/],
  ['no way to the witness', 'eu', sessions([eu, { ...us, witness_unreachable: true }]), 'bad', /reaches the witness/],
  ['degraded sessions', 'eu', sessions([eu, us], { standby: { ...witnessed, degraded: true } }), 'bad', /degraded/],
  ['an unfinished upgrade', 'eu', sessions([eu, us], { geo_by_default: false }), 'bad', /not finalized/],
  ['an owner that says nothing', 'eu', sessions([eu, us], { standby: null }), 'quiet', /has not said/],
  ['two owners', 'eu', sessions([copy('eu', 'rival'), copy('us', 'rival')], { acting: 2 }), 'bad', /two owners/],
  ['one of two standbys', 'us', sessions([eu, us, ap]), 'good', /owns no sessions/],
  ['the only standby', 'us', sessions([eu, us]), 'wait', /go on without a standby\.$/],
  ['the last of two standbys', 'us', sessions([eu, us, gone('ap')]), 'bad', /wait until one is back/],
  ['the last copy', 'us', sessions([gone('eu'), copy('us', 'cut_off')]), 'bad', /the last copy that answers/],
];

for (const [title, place, region, tone, text] of LOSSES) {
  test(`the loss of ${place}, with ${title}`, () => {
    const [verdict, ...others] = forecast(worldOf(region), place);
    assert.match(verdict.text, text);
    assert.deepEqual([verdict.tone, others], [tone, []]);
  });
}

test('a witness that is needed, down or out of sight', () => {
  const region = sessions([eu, us, ap]);
  assert.match(forecast(worldOf(region, { witness_needs: ['us'] }), 'us')[0].text, /loses its majority/);
  assert.match(forecast(worldOf(region, { witness: gone(null) }), 'eu')[0].text, /until the witness has a majority/);
  assert.ok(isWitnessUnplaced(worldOf(region, { witness: null, witness_voters: {} })));
  assert.ok(!isWitnessUnplaced(worldOf(region)));
});

test('a planned move prefers a home that has caught up, and a forced one the standby that has most', () => {
  const first = (home, isForced = false) => {
    const region = sessions([isForced ? gone('us') : copy('us', 'owner'), { ...ap, behind_ms: 10 }, home]);
    return destinations(region, isForced)[0].to;
  };
  const behind = (ms) => copy('eu', 'following', { behind_ms: ms });
  assert.deepEqual(
    [behind(80), behind(60_000), drained(behind(0)), gone('eu')].map((home) => first(home)),
    ['eu', 'ap', 'ap', 'ap'],
  );
  assert.deepEqual(
    [behind(80), behind(10), copy('eu', 'diverged')].map((home) => first(home, true)),
    ['ap', 'eu', 'ap'],
  );
});

test('the router chooses only among standbys that cannot be named', () => {
  const targets = (copies) => destinations(sessions(copies), false).map(({ to }) => to);
  assert.deepEqual(targets([eu, copy(null)]), [null]);
  assert.deepEqual(targets([eu, us, gone(null)]), ['us']);
});
