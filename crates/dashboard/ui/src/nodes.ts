// The names of nodes. Most responses have only their numbers, which each region gives out by itself.

import { getLocal, may } from './api';
import type * as Api from './api.generated';
import { plural } from './format';
import { useLoad } from './load';

// Nodes rarely come or go.
const REFRESH_MS = 15_000;

// `region` is the name that a router has added to a response. Without one, it is the node's or the router's own.
type Region = string | null | undefined;

// A name is unknown to a token that may not read the cluster, while its region is down, and once its node is removed.
export type NodeNames = {
  name: (id: number | null | undefined, region?: Region) => string | undefined;
  // Such as "eu-1, eu-2". Nodes without a known name are counted: "eu-1, 2 other nodes". Empty without nodes.
  list: (ids: number[], region?: Region) => string;
};

function namesIn(clusterOf: (region: Region) => Api.Cluster | null | undefined): NodeNames {
  const name: NodeNames['name'] = (id, region) => clusterOf(region)?.nodes.find((node) => node.id === id)?.name;
  const list: NodeNames['list'] = (ids, region) => {
    const known = ids.flatMap((id) => name(id, region) ?? []).sort(byName);
    const others = ids.length - known.length;
    return [...known, ...(others ? [plural(others, known.length ? 'other node' : 'node')] : [])].join(', ');
  };
  return { name, list };
}

// Puts node-2 before node-10.
export const byName = new Intl.Collator('en', { numeric: true }).compare;

// For a page that has read the cluster anyway.
export const namesOf = (cluster?: Api.Cluster | null): NodeNames => namesIn(() => cluster);

// Reads the names in the own region, and in those of `regions`.
export function useNodeNames(regions: Region[] = []): NodeNames {
  const asked = may('cluster.read') ? [...new Set(['', ...regions.map((region) => region ?? '')])].sort() : [];
  const read = async (signal: AbortSignal) => {
    const cluster = (region: string) => getLocal<Api.Cluster>('/v1/cluster', signal, region);
    return new Map(await Promise.all(asked.map(async (region) => [region, await cluster(region)] as const)));
  };
  const { data } = useLoad(['node names', asked], read, { everyMs: REFRESH_MS });
  return namesIn((region) => data?.get(region ?? ''));
}
