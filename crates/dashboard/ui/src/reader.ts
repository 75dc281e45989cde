// A worker that takes the JSON text of a large value, and returns the part of it that a page shows.

import { outline, parse } from './json';

self.onmessage = async ({ data: json }: MessageEvent<Blob>) => {
  try {
    self.postMessage(outline(parse(await json.text())));
  } catch (error) {
    self.postMessage({ error: (error as Error).message });
  }
};
