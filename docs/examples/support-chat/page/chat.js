// Shows the conversation. Whatever a person or a model has written enters the page only as text.

import { follow, history, send } from "./api.js";

const form = document.querySelector("form");
let sending = Promise.resolve();

function addTurn(text) {
  const turn = document.querySelector("template").content.firstElementChild.cloneNode(true);
  turn.querySelector(".question").textContent = text;
  return document.querySelector("[role=log]").appendChild(turn);
}

const addParagraph = (turn) => turn.querySelector(".answer").appendChild(document.createElement("p"));

function setNote(turn, text) {
  const note = turn.querySelector(".note");
  // A screen reader would repeat it.
  if (note.textContent !== text) note.textContent = text;
}

/** Returns a function that shows the items of a turn's stream. Each call of the model is a step of its own. */
function viewOf(turn) {
  const paragraphs = new Map();
  const approvals = new Set();
  return ({ type, step, kind, text }) => {
    if (type === "delta" && kind === "text") {
      // A screen reader waits until it is no longer busy.
      if (!paragraphs.has(step)) paragraphs.set(step, Object.assign(addParagraph(turn), { ariaBusy: "true" }));
      paragraphs.get(step).append(text);
    } else if (type === "committed") {
      paragraphs.get(step)?.removeAttribute("aria-busy");
    } else if (type === "reset") {
      for (const discarded of step ? [step] : [...paragraphs.keys()]) {
        paragraphs.get(discarded)?.remove();
        paragraphs.delete(discarded);
      }
      if (!step) approvals.clear();
    } else if (type === "approval_requested") {
      approvals.add(step);
    } else if (type === "approval_decided") {
      approvals.delete(step);
    }
    setNote(turn, approvals.size ? "A colleague has to approve this. Until then, you can cancel it." : "One moment…");
  };
}

/** Shows a turn while its session, which may be a promise, answers it. */
async function watch(text, session) {
  const turn = addTurn(text);
  setNote(turn, "One moment…");
  try {
    const { status, reason } = await follow(await session, viewOf(turn));
    if (status === "completed") return setNote(turn, "");
    if (reason?.startsWith("limit_key_")) return setNote(turn, "You have used up this month's chat. Please call us.");
  } catch (refusal) {
    console.error(refusal);
  }
  setNote(turn, "We could not finish this here. Please call us.");
}

for (const { prompt, answer, input, session } of await history()) {
  if (answer === undefined) watch(input?.text, session);
  else addParagraph(addTurn(prompt)).append(answer);
}
form.addEventListener("submit", (event) => {
  event.preventDefault();
  const text = form.elements.message.value;
  // One at a time, or "cancel that" could overtake its request.
  const start = () => send(text);
  sending = sending.then(start, start);
  watch(text, sending);
  form.reset();
  document.querySelector(".scroller").scrollTop = 0;
});
form.querySelector("button").disabled = false;
