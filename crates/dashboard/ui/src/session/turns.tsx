// One call of a model: what it was asked, what it thought and answered, and the tools that it called.

import type { ComponentChildren, JSX } from 'preact';
import { useState } from 'preact/hooks';
import type { CallRequest, Failure, ModelCall, ToolUse } from '../api.generated';
import { type Children, State } from '../components/layout';
import { messageOf } from '../components/sessions';
import { Json, Large, Prose, Text } from '../components/values';
import { caveats, count, ms, plural, sum, usd, words } from '../format';
import { type Block, blocksOf } from './messages';

// What the node puts in the middle of a long text.
const SHORTENED = /\\n\[\d+ bytes left out\]\\n/;

// More than one line can hold.
const HINT_MAX = 200;

// A section whose content is drawn only once it is opened.
export function Fold({
  title,
  hint,
  open = false,
  children,
}: Children & { title: string; hint?: string; open?: boolean }): JSX.Element {
  const [isOpen, setOpen] = useState(open);
  return (
    <details class="fold" open={isOpen} onToggle={({ currentTarget }) => setOpen(currentTarget.open)}>
      <summary>
        {title} {hint && !isOpen && <span class="hint">{hint.slice(0, HINT_MAX)}</span>}
      </summary>
      {isOpen && children}
    </details>
  );
}

export function Message({
  from,
  about,
  children,
}: Children & { from: string; about?: ComponentChildren }): JSX.Element {
  return (
    <div class={`message ${from === 'assistant' ? 'assistant' : 'user'}`}>
      <div class="line">
        <span class="label">{from}</span>
        <span class="figures">{about}</span>
      </div>
      {children}
    </div>
  );
}

// The further lines of a message, such as a traceback, are folded unless it is `whole`.
export function Failed({ error, whole, children }: Children & { error: Failure; whole?: boolean }): JSX.Element {
  const [first, ...rest] = messageOf(error).split('\n');
  return (
    <div class="failure">
      <p class="prose">
        {children}
        <code>{error.code}</code> {first}
      </p>
      {rest.length > 0 && (
        <Fold title={plural(rest.length, 'more line')} open={whole}>
          <pre>{rest.join('\n')}</pre>
        </Fold>
      )}
      {error.answer && (
        <Labelled label="The answer that could not be used">
          <Prose text={error.answer} />
        </Labelled>
      )}
    </div>
  );
}

export function Labelled({ label, children }: Children & { label: string }): JSX.Element {
  return (
    <div class="labelled">
      <span class="label">{label}</span>
      {children}
    </div>
  );
}

function BlockText({ kind, text, tool }: Omit<Block, 'role'>): JSX.Element {
  if (kind === 'text') return <Text text={text} />;
  const title = { reasoning: 'Reasoning', call: `Calls ${tool}`, result: `Result of ${tool}` }[kind];
  return (
    <Fold title={title} hint={text} open={kind === 'reasoning'}>
      <div class={kind}>
        <Text text={text} />
      </div>
    </Fold>
  );
}

function Messages({ value }: { value: unknown }): JSX.Element | null {
  if (value == null) return null;
  const blocks = blocksOf(value, 'user');
  const show = (block: Block) => {
    if (block.role === 'system')
      return (
        <Fold title="System" hint={block.text}>
          <Prose text={block.text} />
        </Fold>
      );
    return block.kind === 'text' ? (
      <Message from={block.role}>
        <BlockText {...block} />
      </Message>
    ) : (
      <BlockText {...block} />
    );
  };
  return <>{blocks.map(show)}</>;
}

function Request({ system, messages, files, prompt }: CallRequest): JSX.Element {
  return (
    <>
      {system && (
        <Fold title="System" hint={system}>
          <Prose text={system} />
        </Fold>
      )}
      <Messages value={messages} />
      {(prompt || files != null) && (
        <Message from="user">
          <Prose text={prompt} />
          {files != null && <Json value={files} mayBeShortened />}
        </Message>
      )}
    </>
  );
}

export function ToolCall({
  name,
  about,
  children,
}: Children & { name: string; about?: ComponentChildren }): JSX.Element {
  return (
    <article class="tool" aria-label={`Call of ${name}`}>
      <div class="line">
        <span class="kind">tool</span>
        <code>{name}</code>
        <span class="figures">{about}</span>
      </div>
      {children}
    </article>
  );
}

type UseProps = Children & { use: ToolUse; about: ComponentChildren };

// `children` are the steps that the call has run.
export function ToolUsed({ use, about, children }: UseProps): JSX.Element {
  return (
    <ToolCall name={use.tool} about={[about, use.failed && <State key="state" name="failed" />]}>
      <div class="pair">
        <Labelled label="Arguments">
          <Text text={use.arguments || '{}'} />
        </Labelled>
        <Labelled label={use.failed ? 'Failure' : 'Result'}>
          {use.result === null ? <p class="quiet">None yet.</p> : <Text text={use.result} />}
        </Labelled>
      </div>
      {children}
    </ToolCall>
  );
}

// The answer of a part of a handler is the JSON of its framework, which `saved` has in full.
type TurnProps = Children & { call: ModelCall; wholeUrl: string; saved?: unknown };

export function Turn({ call, wholeUrl, saved, children }: TurnProps): JSX.Element {
  const { request, conversation, models, usage, error, answer } = call;
  const [isRaw, setRaw] = useState(false);
  const last = models.at(-1);
  const figures = [
    last && [last.provider, last.model].filter(Boolean).join('/'),
    call.attempt > 1 && `attempt ${call.attempt}`,
    `${count(usage.tokens_in)} in, ${count(usage.tokens_out)} out`,
    call.from_cache ? 'cached' : usd(call.cost_microusd),
    ...caveats(last?.charge),
    last && ms(sum(models, (model) => model.latency_ms)),
  ];
  const fallbacks = (call.from_cache ? models : models.slice(0, -1)).filter((model) => model.error);
  const blocks = blocksOf(saved, 'assistant');
  const about = (
    <>
      {figures.filter(Boolean).map((figure) => (
        <span key={figure}>{figure}</span>
      ))}
      <button type="button" class="plain" aria-expanded={isRaw} onClick={() => setRaw(!isRaw)}>
        JSON
      </button>
    </>
  );
  return (
    <>
      {conversation && (
        <p class="quiet">
          After {plural(conversation.exchanges, 'exchange')} of the conversation {conversation.name}.
        </p>
      )}
      {request && <Request {...request} />}
      {call.correction && (
        <Message from="correction">
          <Prose text={call.correction} />
        </Message>
      )}
      <Message from="assistant" about={about}>
        {isRaw && <Json value={call} mayBeShortened />}
        {fallbacks.map(({ provider, model, latency_ms: latency, error, charge }) => (
          <p key={provider + model} class="notice wait">
            Fell back from {provider}/{model} after {ms(Number(latency))}
            {charge?.cost_microusd ? ` and ${usd(charge.cost_microusd)}` : ''}: {words(error?.code ?? '')}
          </p>
        ))}
        {call.reasoning && <BlockText kind="reasoning" text={call.reasoning} />}
        {blocks.length > 0
          ? blocks.map((block, index) => <BlockText key={index} {...block} />)
          : answer && answer !== error?.answer && <Text text={answer} />}
        {error && <Failed error={error} />}
        {children}
        {!call.has_transcript && saved === undefined && (
          <p class="quiet">The request and the reasoning were not stored.</p>
        )}
        {SHORTENED.test(JSON.stringify(call)) && (
          <Large url={wholeUrl} name="whole call" note="Long texts and files are shortened." />
        )}
      </Message>
    </>
  );
}
