// The steps of a workflow as a graph, laid out by dagre.

import type { JSX } from 'preact';
import type { GraphNode } from '../api.generated';
import { plural } from '../format';
import { useLoad } from '../load';
import { Empty, type Tone } from './layout';
import { Await } from './loaded';

const BOX = { width: 156, height: 48 };
const NAME_MAX = 18;
// The layout takes seconds beyond this.
const NODES_MAX = 300;
// Steps whose inner steps lead on to what follows them.
const BLOCKS = ['branch', 'fork', 'map', 'loop'];

type Point = { x: number; y: number };
type Edge = { from: number; to: number; label?: string; isAside?: boolean };
// What a session has made of a node. One without this is not on the path that was taken.
export type Visit = { tone: Tone; note: string; href: string };

const shorten = (text: string, length = NAME_MAX) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

// The only step of a tool has the name of the tool.
function isLoneTool(nodes: GraphNode[], { inside, via }: GraphNode): boolean {
  const isOfAgent = nodes.find(({ node }) => node === inside)?.kind === 'agent' && via !== 'recover';
  return isOfAgent && nodes.filter((other) => other.inside === inside && other.via === via).length === 1;
}

function edgesOf(nodes: GraphNode[]): Edge[] {
  const byNumber = new Map(nodes.map((node) => [node.node, node]));
  const followed = new Set(nodes.flatMap(({ after }) => after));
  const isAside = ({ inside = -1, via }: GraphNode) =>
    via === 'recover' || !BLOCKS.includes(byNumber.get(inside ?? -1)?.kind ?? '');
  const exits = (number: number): number[] => {
    const last = nodes.filter((node) => node.inside === number && !isAside(node) && !followed.has(node.node));
    return last.length ? last.flatMap(({ node }) => exits(node)) : [number];
  };
  return nodes.flatMap((node): Edge[] => {
    const { node: to, inside, via, after } = node;
    if (after.length > 0 || inside == null) return after.flatMap(exits).map((from) => ({ from, to }));
    return [
      { from: inside, to, label: isLoneTool(nodes, node) || !via ? undefined : shorten(via), isAside: isAside(node) },
    ];
  });
}

async function layOut(nodes: GraphNode[], room: number) {
  const { Graph, layout } = await import('@dagrejs/dagre');
  const edges = edgesOf(nodes);
  const attempt = (rankdir: 'LR' | 'TB') => {
    const graph = new Graph().setGraph({ rankdir, nodesep: 16, ranksep: 36, marginx: 4, marginy: 4 });
    for (const { node } of nodes) graph.setNode(String(node), { ...BOX });
    for (const { from, to, label } of edges) {
      graph.setEdge(String(from), String(to), label ? { width: 7 * label.length + 8, height: 18, labelpos: 'c' } : {});
    }
    layout(graph);
    return {
      ...(graph.graph() as { width: number; height: number }),
      boxes: nodes.map((node) => ({ node, ...(graph.node(String(node.node)) as Point) })),
      edges: edges.map((edge) => ({
        ...(graph.edge(String(edge.from), String(edge.to)) as Point & { points: Point[] }),
        ...edge,
      })),
    };
  };
  const across = attempt('LR');
  if (across.width <= room) return across;
  const down = attempt('TB');
  return down.width < across.width ? down : across;
}

// A smooth line that begins and ends at the outer points, and is drawn towards the others.
function curve(points: Point[]): string {
  const at = ({ x, y }: Point) => `${x},${y}`;
  const bends = points.slice(1, -1).map((point, index) => {
    const next = points[index + 2] ?? point;
    const middle = { x: (point.x + next.x) / 2, y: (point.y + next.y) / 2 };
    return `Q${at(point)} ${at(next === points.at(-1) ? next : middle)}`;
  });
  return `M${points.slice(0, 1).map(at)} ${bends.join(' ')}`;
}

export function Graph({ nodes, visits }: { nodes: GraphNode[]; visits?: Map<number, Visit> }): JSX.Element {
  const isDrawn = nodes.length > 0 && nodes.length <= NODES_MAX;
  const room = (document.querySelector('main')?.clientWidth ?? 0) - 80;
  const loaded = useLoad(['graph', JSON.stringify(nodes)], async () => (isDrawn ? layOut(nodes, room) : null), {
    once: true,
  });
  const isTaken = (node: number) => !visits || visits.has(node);
  const box = ({ node, x, y }: Point & { node: GraphNode }) => {
    const visit = visits?.get(node.node);
    const isTool = isLoneTool(nodes, node);
    const name = (isTool && node.via) || node.name;
    const note = [isTool ? 'tool' : node.kind, visit?.note ?? (visits ? 'not run' : node.queue)]
      .filter(Boolean)
      .join(' · ');
    const content = (
      <g
        class={`box ${visit?.tone ?? ''} ${isTaken(node.node) ? '' : 'untaken'}`}
        transform={`translate(${x - BOX.width / 2},${y - BOX.height / 2})`}
      >
        <title>{`${name}: ${note}`}</title>
        <rect {...BOX} rx="8" />
        <text x="12" y="20">
          {shorten(name)}
        </text>
        <text x="12" y="37" class="note">
          {shorten(note, 24)}
        </text>
      </g>
    );
    return visit ? (
      <a key={node.node} href={visit.href}>
        {content}
      </a>
    ) : (
      content
    );
  };
  return (
    <Await loaded={loaded}>
      {(drawn) =>
        drawn ? (
          // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard has to be able to scroll it.
          <figure class="graph" tabIndex={0} aria-label={`Graph of ${plural(nodes.length, 'step')}`}>
            <svg
              viewBox={`0 0 ${drawn.width} ${drawn.height}`}
              style={{ maxWidth: `${drawn.width}px`, minWidth: `${0.5 * drawn.width}px` }}
            >
              <title>Steps</title>
              <marker
                id="arrow"
                viewBox="0 0 8 8"
                refX="8"
                refY="4"
                markerWidth="8"
                markerHeight="8"
                markerUnits="userSpaceOnUse"
                orient="auto"
              >
                <path d="M0,0 8,4 0,8z" />
              </marker>
              {drawn.edges.map(({ from, to, points, label, isAside, x, y }) => (
                <g
                  key={`${from} ${to}`}
                  class={`edge ${isAside ? 'aside' : ''} ${visits && isTaken(from) && isTaken(to) ? 'taken' : ''}`}
                >
                  <path d={curve(points)} marker-end="url(#arrow)" />
                  {label && (
                    <text x={x} y={y + 4}>
                      {label}
                    </text>
                  )}
                </g>
              ))}
              {drawn.boxes.map(box)}
            </svg>
          </figure>
        ) : (
          <Empty>
            {nodes.length
              ? `A graph has at most ${NODES_MAX} steps; this workflow has ${nodes.length}.`
              : 'The node does not describe this workflow.'}
          </Empty>
        )
      }
    </Await>
  );
}
