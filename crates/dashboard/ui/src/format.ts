// Numbers and times as people read them.

import type { Charge, Usage } from './api.generated';

type Maybe = number | null | undefined;

export const NONE = '–';
const WHOLE = new Intl.NumberFormat('en');
const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: 'medium', hourCycle: 'h23' });
const DAY = new Intl.DateTimeFormat(undefined, { dateStyle: 'medium' });
const UTC_DAY = new Intl.DateTimeFormat(undefined, { dateStyle: 'medium', timeZone: 'UTC' });
const UTC_CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: 'medium', hourCycle: 'h23', timeZone: 'UTC' });

// At most `digits` decimals, without zeros at the end.
const round = (value: number, digits: number) => String(Number(value.toFixed(digits)));

export const count = (value: Maybe): string => (value == null ? NONE : WHOLE.format(value));
export const plural = (value: number, one: string, many = `${one}s`): string =>
  `${count(value)} ${value === 1 ? one : many}`;
export const words = (name: string): string => name.replaceAll('_', ' ');
export const capital = (text: string): string => text.replace(/./, (first) => first.toUpperCase());
export const percent = (share: Maybe, digits = 2): string => (share == null ? NONE : `${round(100 * share, digits)} %`);
export const sum = <T>(list: T[], of: (item: T) => number): number => list.reduce((total, item) => total + of(item), 0);

export function bytes(size: number): string {
  if (size < 1024) return `${size} B`;
  const power = Math.min(4, Math.floor(Math.log2(size) / 10));
  return `${(size / 1024 ** power).toFixed(1)} ${'KMGT'[power - 1]}iB`;
}

export function ms(value: Maybe): string {
  if (value == null || Number.isNaN(value)) return NONE;
  if (value < 1000) return `${round(value, value < 10 ? 2 : 1)} ms`;
  if (value < 120_000) return `${round(value / 1000, 2)} s`;
  if (value < 7_200_000) return `${round(value / 60_000, 1)} min`;
  return value < 172_800_000 ? `${round(value / 3_600_000, 1)} h` : `${round(value / 86_400_000, 1)} d`;
}

// Small amounts keep enough digits to differ from zero.
export function usd(micros: Maybe): string {
  if (micros == null) return NONE;
  const digits = micros === 0 || micros >= 1e6 ? 2 : micros >= 100 ? 4 : 6;
  return `$${(micros / 1e6).toLocaleString('en', { minimumFractionDigits: 2, maximumFractionDigits: digits })}`;
}

// Why the cost of a call may differ from what its vendor bills.
export function caveats(charge?: Charge | null): string[] {
  if (!charge) return [];
  const { pricing, estimated, interrupted } = charge;
  return [pricing === 'unpriced' && pricing, estimated && 'estimated', interrupted && 'interrupted'].filter(
    (caveat) => caveat !== false,
  );
}

// The days and months of the ledger are those of UTC, wherever the reader is.
export const utcDay = (at: string): string => `${UTC_DAY.format(new Date(at))} UTC`;
export const utcTime = (at: string): string => `${UTC_DAY.format(new Date(at))}, ${UTC_CLOCK.format(new Date(at))} UTC`;

// A time of day, with the date unless it is today. A time that the browser cannot read stays as it is.
export function time(at: string | number): string {
  const date = new Date(at);
  if (Number.isNaN(date.getTime())) return String(at);
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? CLOCK.format(date) : `${DAY.format(date)}, ${CLOCK.format(date)}`;
}

// How long something has taken, or has been going on.
export function took(from: string, until: string | null): number {
  return Math.max(0, (until ? Date.parse(until) : Date.now()) - Date.parse(from));
}

// A message of a node, with its amounts in dollars, and its durations and times as people read them.
export function plain(message: string): string {
  return message
    .replace('the shard did not respond in time; retry the request', 'too few nodes have answered in time')
    .replace(/(?<=US dollar is reached, with )\d+/, (micros) => usd(Number(micros)))
    .replace(/\b\d+(?= of \d+ millionths of a US dollar)/g, (micros) => usd(Number(micros)))
    .replace(/\b\d+(?= of \d+ milliseconds)/g, (duration) => ms(Number(duration)))
    .replace(/\b(\d+) millionths of a US dollar/g, (_, micros) => usd(Number(micros)))
    .replace(/\b(\d+) milliseconds/g, (_, duration) => ms(Number(duration)))
    .replace(/\b\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z/g, (at) => time(at));
}

// The cost of a session, which does not say whether its calls had a price.
export const costOfSession = ({
  cost_microusd: cost,
  tokens_in: tokens,
}: Pick<Usage, 'cost_microusd' | 'tokens_in'>): string => (cost === 0 && tokens > 0 ? 'free or unpriced' : usd(cost));
