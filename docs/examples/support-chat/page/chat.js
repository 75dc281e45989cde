// Shows the conversation. Whatever a person or a model has written enters the page only as text.

import { follow, history, send } from "./api.js";

const form = document.querySelector("form");
const { name, exchanges } = await history();
const answered = new Set(exchanges.map(({ session }) => session));
let sending = Promise.resolve();

// The history has only finished exchanges, so the browser keeps the other messages, by their keys.
const unfinished = () => JSON.parse(localStorage.getItem(`chat/${name}`)) ?? {};
const keep = (key, message) =>
  localStorage.setItem(`chat/${name}`, JSON.stringify({ ...unfinished(), [key]: message }));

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

async function ask(key, { text, session }) {
  const turn = addTurn(text);
  setNote(turn, "One moment…");
  let status;
  try {
    if (!session) {
      keep(key, { text });
      // One at a time, or "cancel that" could overtake its request.
      const start = () => send(key, text);
      sending = sending.then(start, start);
      session = await sending;
      keep(key, { text, session });
    }
    if (answered.has(session)) turn.remove();
    else status = await follow(session, viewOf(turn));
  } catch (refusal) {
    console.error(refusal);
  }
  setNote(turn, status === "completed" ? "" : "We could not finish this here. Please call us.");
  keep(key, undefined);
}

for (const { prompt, answer } of exchanges) addParagraph(addTurn(prompt)).append(answer);
for (const [key, message] of Object.entries(unfinished())) ask(key, message);
form.addEventListener("submit", (event) => {
  event.preventDefault();
  ask(crypto.randomUUID(), { text: form.elements.message.value });
  form.reset();
  document.querySelector(".scroller").scrollTop = 0;
});
form.querySelector("button").disabled = false;
