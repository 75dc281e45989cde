// Reads the messages that agent frameworks save. Each has a JSON form of its own, but all are made of the same things.

import { isObject, stringify } from '../json';

export type Block = { role: string; kind: 'text' | 'reasoning' | 'call' | 'result'; text: string; tool?: string };

const DEPTH_MAX = 8;
// The fields in which frameworks keep the content of a message.
const CONTENT = ['messages', 'message', 'data', 'kwargs', 'parts', 'content', 'text', 'output', 'result', 'tool_calls'];
const ROLES = new Map([
  ['system-prompt', 'system'],
  ['system', 'system'],
  ['developer', 'system'],
  ['user-prompt', 'user'],
  ['human', 'user'],
  ['ai', 'assistant'],
]);
const CALL = /^(tool[-_](call|use)|function(_call)?)$/;
const RESULT = /^(tool([-_](return|result))?|function_call_output)$/;

const asText = (value: unknown): string => (typeof value === 'string' ? value : stringify(value ?? null));

// The texts, calls and results in a value. It is empty if the value is not made of messages.
export function blocksOf(value: unknown, role: string, depth = 0): Block[] {
  if (typeof value === 'string') return value ? [{ role, kind: 'text', text: value }] : [];
  if (depth > DEPTH_MAX) return [];
  if (Array.isArray(value)) return value.flatMap((item) => blocksOf(item, role, depth + 1));
  if (!isObject(value)) return [];
  const fields = { ...value, ...(isObject(value.function) && value.function) };
  const first = (...names: string[]) => names.map((name) => fields[name]).find((found) => found != null);
  const type = String(first('part_kind', 'type', 'role'));
  const tool = asText(first('tool_name', 'toolName', 'name') ?? 'tool');
  if (CALL.test(type) || 'arguments' in fields)
    return [{ role, kind: 'call', tool, text: asText(first('args', 'arguments', 'input')) }];
  if (RESULT.test(type)) return [{ role, kind: 'result', tool, text: asText(first('content', 'output', 'data')) }];
  if (type === 'reasoning' || type === 'thinking') {
    const texts = blocksOf(first('summary', 'thinking', 'reasoning', 'text', 'content'), role, depth + 1);
    return texts.map((block) => ({ ...block, kind: 'reasoning' }));
  }
  const named = typeof fields.role === 'string' ? fields.role : undefined;
  const own = ROLES.get(named ?? type) ?? named ?? role;
  return CONTENT.flatMap((name) => blocksOf(fields[name], own, depth + 1));
}
