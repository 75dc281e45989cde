// Moves of a region's sessions: a planned one while their owner works, and a forced takeover only while there is none.

import type { JSX } from 'preact';
import { useId } from 'preact/hooks';
import { get, may, path, post, withQuery } from '../../api';
import type * as Api from '../../api.generated';
import { Ask } from '../../components/actions';
import type { Entries } from '../../components/forms';
import { type Destination, destinations } from './destinations';
import { RISK_OF_FORCE } from './loss';
import { awaitsWitness, hasWitness, nameOf, ownerOf, type Region, type World } from './world';

function Choice({
  choice: { to, isPossible, about },
  isFirst,
}: {
  choice: Destination;
  isFirst: boolean;
}): JSX.Element {
  const id = useId();
  return (
    <label>
      <input
        type="radio"
        name="to"
        value={to ?? ''}
        defaultChecked={isFirst}
        disabled={!isPossible}
        aria-labelledby={id}
        aria-describedby={`${id}-about`}
      />
      <strong id={id}>{to ?? 'The standby that is least behind'}</strong>
      <small id={`${id}-about`}>{about}</small>
    </label>
  );
}

function Choices({ choices }: { choices: Destination[] }): JSX.Element {
  return (
    <fieldset class="destinations">
      <legend>New owner</legend>
      {choices.map((choice, index) => (
        <Choice key={choice.to} choice={choice} isFirst={index === 0} />
      ))}
    </fieldset>
  );
}

async function failOver(name: string, { to }: Entries, force: boolean): Promise<string> {
  const { shards } = await post<Api.Promoted>(withQuery(path`/v1/regions/${name}/failover`, { to }), { force });
  const owner = to || 'A standby';
  return shards ? `${owner} owns the sessions of ${name} now.` : `${owner} owned the sessions of ${name} already.`;
}

// The dialog may have been open for long, and the decision was about sessions without an owner.
async function force(name: string, entries: Entries): Promise<string> {
  const region = (await get<World>('/v1/regions')).regions.find((other) => other.name === name);
  const owner = region && ownerOf(region);
  if (owner) throw new Error(`Nothing was forced: ${nameOf(region, owner)} owns these sessions by now.`);
  return failOver(name, entries, true);
}

export function Move({ world, region }: { world: World; region: Region }): JSX.Element | null {
  const { name } = region;
  const owner = ownerOf(region);
  const choices = destinations(region, !owner);
  // Without the witness, a new owner could not act either.
  if (!may('cluster.manage') || !choices[0]?.isPossible || awaitsWitness(world, region)) return null;
  if (owner)
    return (
      <Ask
        label={choices[0].to === name ? 'Move back' : 'Move'}
        title={`Move the sessions of ${name}`}
        submit="Move"
        onSubmit={(entries) => failOver(name, entries, false)}
      >
        <p>
          Their owner, {nameOf(region, owner)}, finishes its calls in flight and hands them over. Their requests wait
          meanwhile. Nothing is lost.
        </p>
        <Choices choices={choices} />
      </Ask>
    );
  return (
    <span class="forced">
      <Ask
        label="Force a takeover"
        title={`Force a takeover of the sessions of ${name}`}
        danger
        onSubmit={(entries) => force(name, entries)}
      >
        <p class="notice bad">A standby takes over without asking the owner. {RISK_OF_FORCE}</p>
        <p>
          {hasWitness(world, region)
            ? 'If it can lose nothing, a standby takes over by itself within seconds, so wait for that first.'
            : 'Without a witness, an owner that is only cut off keeps taking requests, and steps may run twice.'}
        </p>
        <Choices choices={choices} />
        <label class="line">
          <input type="checkbox" required /> The owner is gone, and I accept the loss
        </label>
      </Ask>
    </span>
  );
}
