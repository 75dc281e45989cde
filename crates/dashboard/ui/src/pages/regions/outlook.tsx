// Whether the world would survive its next loss, and what that of each region would do.

import type { ComponentChildren, JSX } from 'preact';
import { Notice, Panel, State, type Tone, useTone } from '../../components/layout';
import { useIsStale } from '../../components/loaded';
import { ms, plain } from '../../format';
import { forecast, isWitnessUnplaced } from './loss';
import { answers, both, copiesIn, nameOf, placesOf, type Verdict, type World } from './world';

// A longer list would push the map out of sight, which says the same more briefly.
const PROBLEMS_SHOWN_MAX = 5;

type HealthProps = { verdict: Verdict; problems: string[]; aside?: ComponentChildren };

export function Health({ verdict: { text, tone }, problems, aside }: HealthProps): JSX.Element {
  const isStale = useIsStale();
  const distinct = [...new Set(problems)];
  const list = distinct.length > 0 && (
    <ul>
      {distinct.map((problem) => (
        <li key={problem}>{plain(problem).replaceAll('`', '')}</li>
      ))}
    </ul>
  );
  return (
    <section class={`panel health ${useTone(tone)}`} aria-label="Problems">
      <div class="line">
        <h2>{isStale ? 'The present state is unknown' : text}</h2>
        {aside && !isStale && <span class="figures">{aside}</span>}
      </div>
      {distinct.length > PROBLEMS_SHOWN_MAX ? (
        <details class="fold">
          <summary>{distinct.length} problems</summary>
          {list}
        </details>
      ) : (
        list
      )}
    </section>
  );
}

const briefly = (names: string[]) => (names.length > 3 ? `${names.length} regions` : both(names));

// It is bad exactly when `orchestra regions status` fails.
function verdictOf(world: World): Verdict {
  const stopped = world.regions.filter(({ acting }) => acting === 0).map(({ name }) => name);
  const silent = placesOf(world).filter((place) => !copiesIn(world, place).some(answers));
  const cause = silent.length ? `No answer from ${briefly(silent)}. ` : '';
  const trouble = stopped.length
    ? `The sessions of ${briefly(stopped)} take no requests`
    : 'Not ready for a further loss';
  if (stopped.length || world.problems.length) return { tone: 'bad', text: cause + trouble };
  const tones = placesOf(world).flatMap((place) => forecast(world, place)?.map(({ tone }) => tone) ?? 'quiet');
  if (tones.includes('bad')) return { tone: 'wait', text: 'All standbys follow, but a loss would have a cost' };
  if (tones.includes('quiet')) return { tone: 'quiet', text: 'All standbys follow, but not all is known' };
  const proviso = isWitnessUnplaced(world) ? ', if the witness outlasts it' : '';
  return { tone: 'good', text: `Ready for the loss of any one region${proviso}` };
}

export function WorldHealth({ world }: { world: World }): JSX.Element {
  const { problems, differing_machines: differing, latency, regions } = world;
  const orphans = regions.flatMap((region) =>
    region.copies
      .filter((copy) => copy.has_orphans)
      .map((copy) => `those of ${region.name} in ${nameOf(region, copy)}`),
  );
  const aside = latency?.p95 != null && (
    <>
      Response time at this router: P95 {ms(latency.p95)}, target {ms(latency.target)}
      {latency.state === 'breached' && <State name="breached" />}
    </>
  );
  return (
    <>
      <Health verdict={verdictOf(world)} problems={problems} aside={aside} />
      <Notice>
        {differing.length > 0 && `The world's file on ${both(differing)} differs from that of this router.`}
      </Notice>
      <Notice tone="wait">
        {orphans.length > 0 &&
          `Changes that a new owner never received are set aside as orphans, for you to import: ${both(orphans)}.`}
      </Notice>
    </>
  );
}

function Sentence({ text, tone }: Verdict): JSX.Element {
  return <p class={useTone(tone)}>{text}</p>;
}

type LossesProps = { losses: [subject: string, verdicts: Verdict[]][]; notes: (string | false)[] };

export function Losses({ losses, notes }: LossesProps): JSX.Element {
  const isStale = useIsStale();
  return (
    <Panel title="The next loss">
      {isStale ? (
        <p class="quiet">Unknown, until the state can be read again.</p>
      ) : (
        <>
          <dl class="losses">
            {losses.map(([subject, verdicts]) => (
              <div key={subject}>
                <dt>If {subject} is lost</dt>
                <dd>
                  {verdicts.map((verdict) => (
                    <Sentence key={verdict.text} {...verdict} />
                  ))}
                </dd>
              </div>
            ))}
          </dl>
          {notes.some(Boolean) && <small>{notes.filter(Boolean).join(' ')}</small>}
        </>
      )}
    </Panel>
  );
}

export const LOCAL_LOSS = 'Sessions with local durability can lose their last 30 seconds in a takeover.';

export function WorldLosses({ world }: { world: World }): JSX.Element {
  const silent = { tone: 'quiet' as Tone, text: 'It does not answer, so it counts as lost already.' };
  const losses = placesOf(world).map((place): [string, Verdict[]] => [place, forecast(world, place) ?? [silent]]);
  const isAutomatic = world.regions.some(({ standby }) => standby?.partner?.witness);
  const unplaced = 'This router cannot see where the witness runs. If it is lost with a region, all owners stop.';
  return <Losses losses={losses} notes={[isAutomatic && LOCAL_LOSS, isWitnessUnplaced(world) && unplaced]} />;
}
