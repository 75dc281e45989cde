// A worker that takes the JSON text of a large value, and returns the part of it that a page shows.

import { outline, parse } from './json.js';

self.onmessage = async ({ data: json }) => {
  try {
    self.postMessage(outline(parse(await json.text())));
  } catch (error) {
    self.postMessage({ error: error.message });
  }
};
