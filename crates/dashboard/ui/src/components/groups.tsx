// The choice of what measurements are grouped by, and of the group to look into.

import type { JSX } from 'preact';
import { isRouted, may } from '../api';
import { changed } from '../location';
import { type Children, Filter, Tabs } from './layout';

// Labels of sessions can group measurements, but cannot select them.
const FILTERS = ['workflow', 'version', 'model', 'provider', 'role', 'tenant', 'region'];
export const LABEL = 'label:';

export const filtersOf = (query: URLSearchParams): Record<string, string> =>
  Object.fromEntries([...query].filter(([name, value]) => value && FILTERS.includes(name)));

// Only a router knows the names of regions. It passes a request for one region on to a node.
export const hasRegions = (query: URLSearchParams): boolean => isRouted() && !query.has('region');

// Adds to `first` what else tells measurements apart for this caller. Versions do so only within a workflow.
export function groupingsOf(first: string[], labels: string[] | undefined, query: URLSearchParams): string[] {
  const more = [query.has('workflow') && 'version', may('tenants.read') && 'tenant', hasRegions(query) && 'region'];
  return [...first, ...more.filter((name) => name !== false), ...(labels ?? []).map((name) => LABEL + name)];
}

export const nameOfGrouping = (by: string): string => by.replace(LABEL, 'label ');

export function GroupTabs({ current, groupings }: { current: string; groupings: string[] }): JSX.Element {
  const options = groupings.map((by): [string, string] => [by, nameOfGrouping(by)]);
  return <Tabs compact label="Groups" parameter="by" current={current} options={options} />;
}

export const nameOfGroup = (by: string, name: string): string => name || `no ${by.replace(LABEL, '')}`;

export function GroupName({ by, name }: { by: string; name: string }): JSX.Element {
  if (!name) return <span class="quiet">{nameOfGroup(by, name)}</span>;
  return FILTERS.includes(by) ? <a href={changed({ [by]: name, by: null })}>{name}</a> : <span>{name}</span>;
}

// `children` are a note on their effect.
export function Filters({ filters, children }: Children & { filters: Record<string, string> }): JSX.Element | null {
  if (Object.keys(filters).length === 0) return null;
  return (
    <p class="row">
      {Object.entries(filters).map(([name, value]) => (
        <Filter key={name} parameter={name}>
          {name} {value}
        </Filter>
      ))}
      <span class="quiet">{children}</span>
    </p>
  );
}
