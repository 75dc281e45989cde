/** Binary files within values. */

import { isUtf8 } from "node:buffer";
import { createReadStream } from "node:fs";
import { writeFile } from "node:fs/promises";
import { basename, extname } from "node:path";
import { fileURLToPath } from "node:url";
import { types } from "node:util";
import { VALUE_BYTES_MAX } from "./json.js";

/** Base64 takes four bytes for three. */
const FILE_BYTES_MAX = (VALUE_BYTES_MAX / 4) * 3;
/** Media types by the bytes that their files begin with, read as Latin-1. The command line knows the same. */
const SIGNATURES = Object.entries({
  "%PDF-": "application/pdf",
  "\x89PNG\r\n\x1a\n": "image/png",
  "\xff\xd8\xff": "image/jpeg",
  GIF87a: "image/gif",
  GIF89a: "image/gif",
  "\x1f\x8b": "application/gzip",
  "OggS\0": "audio/ogg",
});
const EXTENSIONS: Record<string, string> = {
  ".pdf": "application/pdf",
  ".json": "application/json",
  ".xml": "application/xml",
  ".zip": "application/zip",
  ".docx": "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
  ".xlsx": "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
  ".pptx": "application/vnd.openxmlformats-officedocument.presentationml.presentation",
  ".txt": "text/plain",
  ".csv": "text/csv",
  ".html": "text/html",
  ".md": "text/markdown",
  ".svg": "image/svg+xml",
  ".webp": "image/webp",
  ".heic": "image/heic",
  ".heif": "image/heif",
  ".mp3": "audio/mpeg",
  ".wav": "audio/wav",
  ".mp4": "video/mp4",
};

/** A file as JSON. It may be anywhere in a value. */
export interface FileObject {
  media_type: string;
  base64: string;
  name?: string;
}

export interface FileOptions {
  /** By default what the first bytes say, or else the extension of the name. */
  mediaType?: string;
  name?: string;
}

/** A file to put anywhere into a value. It arrives as a {@link FileObject}, which {@link File.fromJSON} reads. */
export class File {
  readonly bytes: Buffer;
  readonly mediaType: string;
  readonly name?: string;

  /** The bytes are not copied. */
  constructor(bytes: Uint8Array, options: FileOptions = {}) {
    if (!types.isUint8Array(bytes)) {
      throw new TypeError("expected the bytes of the file as a Uint8Array or Buffer; for a path, use `File.fromPath`");
    }
    if (bytes.length > FILE_BYTES_MAX) {
      throw new RangeError(`${options.name ?? "the file"} exceeds the limit of ${FILE_BYTES_MAX} bytes`);
    }
    this.bytes = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
    this.mediaType = options.mediaType ?? guessMediaType(this.bytes, options.name ?? "");
    this.name = options.name;
  }

  /** Reads a file. Its name is the last part of the path, unless another is given. */
  static async fromPath(path: string | URL, options: FileOptions = {}): Promise<File> {
    const name = options.name ?? basename(path instanceof URL ? fileURLToPath(path) : path);
    // At most one byte too many is read, whatever the path leads to.
    const chunks = await createReadStream(path, { end: FILE_BYTES_MAX, highWaterMark: 1 << 20 }).toArray();
    return new File(Buffer.concat(chunks), { ...options, name });
  }

  /** Reads a file object from an input, an output or a saved result. Throws a `TypeError` for anything else. */
  static fromJSON(value: unknown): File {
    const { media_type, base64, name } = Object(value) as Record<string, unknown>;
    if (typeof media_type !== "string" || typeof base64 !== "string") {
      throw new TypeError("expected a file: an object with the strings `media_type` and `base64`");
    }
    const bytes = Buffer.from(base64, "base64");
    // `Buffer` skips what it does not understand.
    if (/[^A-Za-z0-9+/=]/.test(base64) || bytes.length !== Buffer.byteLength(base64, "base64")) {
      throw new TypeError("the field `base64` of the file: expected standard base64, without spaces or line breaks");
    }
    return new File(bytes, { mediaType: media_type, name: typeof name === "string" ? name : undefined });
  }

  /** Writes the bytes to a path, replacing what is there. */
  async save(path: string | URL): Promise<void> {
    await writeFile(path, this.bytes);
  }

  toJSON(): FileObject {
    const object = { media_type: this.mediaType, base64: this.bytes.toString("base64") };
    return this.name === undefined ? object : { ...object, name: this.name };
  }
}

function guessMediaType(bytes: Buffer, name: string): string {
  const head = bytes.toString("latin1", 0, 12);
  if (head.startsWith("RIFF") && head.slice(8) === "WEBP") return "image/webp";
  const known = SIGNATURES.find(([begin]) => head.startsWith(begin))?.[1] ?? EXTENSIONS[extname(name).toLowerCase()];
  return known ?? (isUtf8(bytes) && !bytes.includes(0) ? "text/plain" : "application/octet-stream");
}
