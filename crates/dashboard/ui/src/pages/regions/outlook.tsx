// Whether the world would survive its next loss, and what that of each region would do.

import type { JSX } from 'preact';
import { Notice, Panel, type Tone, useTone } from '../../components/layout';
import { useIsStale } from '../../components/loaded';
import { ms, plain } from '../../format';
import { forecast, isWitnessUnplaced } from './loss';
import { both, nameOf, placesOf, type Verdict, type World } from './world';

type HealthProps = { verdict: Verdict; problems: string[]; aside?: string | null };

export function Health({ verdict: { text, tone }, problems, aside }: HealthProps): JSX.Element {
  const isStale = useIsStale();
  return (
    <section class={`panel health ${useTone(tone)}`} aria-label="Problems">
      <div class="line">
        <h2>{isStale ? 'The present state is unknown' : text}</h2>
        {aside && !isStale && <span class="figures">{aside}</span>}
      </div>
      {problems.length > 0 && (
        <ul>
          {[...new Set(problems)].map((problem) => (
            <li key={problem}>{plain(problem).replaceAll('`', '')}</li>
          ))}
        </ul>
      )}
    </section>
  );
}

// It is bad exactly when `orchestra regions status` fails.
function verdictOf(world: World): Verdict {
  const stopped = world.regions.filter(({ acting }) => acting === 0).map(({ name }) => name);
  if (stopped.length) return { tone: 'bad', text: `The sessions of ${both(stopped)} take no requests` };
  if (world.problems.length) return { tone: 'bad', text: 'Not ready for a further loss' };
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
  const aside =
    latency?.p95 == null ? null : `Response time at this router: P95 ${ms(latency.p95)}, target ${ms(latency.target)}`;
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
