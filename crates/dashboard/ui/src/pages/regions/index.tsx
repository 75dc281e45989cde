// The regions: all of them at a router, and the own cluster at a node.

import type { JSX } from 'preact';
import { get, getLocal, isRouted, Unreachable } from '../../api';
import type * as Api from '../../api.generated';
import { Head } from '../../components/layout';
import { Await, Stale } from '../../components/loaded';
import { useLoad } from '../../load';
import { type Own, OwnCluster } from './cluster';
import { WorldMap } from './map';
import { WorldHealth, WorldLosses } from './outlook';
import { Copies, Moves } from './tables';
import type { Region, World } from './world';

// No node reports the loss of a region, and a takeover lasts only a few seconds.
const REFRESH_MS = 2000;

// A standby gives this answer with the status of an error.
async function getActivity(signal: AbortSignal): Promise<Api.Activity> {
  const response = await fetch('health/active', { signal }).catch(() => undefined);
  const activity = await response?.json().catch(() => undefined);
  if (!activity?.role) throw new Unreachable('the node does not say what its role is');
  return activity;
}

async function read(signal: AbortSignal): Promise<{ world: World } | { own: Own }> {
  if (!isRouted()) {
    const [standby, activity] = await Promise.all([get<Api.Standby>('/v1/standby', signal), getActivity(signal)]);
    return { own: { standby, activity } };
  }
  const world = await get<World>('/v1/regions', signal);
  const ask = async (region: Region) => ({
    ...region,
    standby: region.acting ? await getLocal<Api.Standby>('/v1/standby', signal, region.name) : null,
  });
  return { world: { ...world, regions: await Promise.all(world.regions.map(ask)) } };
}

function WholeWorld({ world }: { world: World }): JSX.Element {
  return (
    <>
      <WorldHealth world={world} />
      <WorldMap world={world} />
      <WorldLosses world={world} />
      <Moves regions={world.regions} />
      <Copies world={world} />
    </>
  );
}

function about(view: Awaited<ReturnType<typeof read>>): string {
  if ('world' in view) return `As the router in ${view.world.here} sees them.`;
  return view.own.standby.partner
    ? 'As one cluster sees them. The dashboard of a router shows all regions, and moves their sessions.'
    : 'With a standby in another region, sessions outlast the loss of this one.';
}

export function Regions(): JSX.Element {
  const loaded = useLoad(['regions'], read, { everyMs: REFRESH_MS });
  // This page is current even while the cluster behind the other pages is down.
  return (
    <Stale.Provider value={false}>
      <Head title="Regions" about={loaded.data && about(loaded.data)} />
      <Await loaded={loaded}>
        {(view) => ('world' in view ? <WholeWorld world={view.world} /> : <OwnCluster own={view.own} />)}
      </Await>
    </Stale.Provider>
  );
}
