/** The base of the errors of a client. `generated/errors.ts` has a subclass for each code. */

/** The cluster refused a request, or could not be reached. */
export class OrchestraError extends Error {
  override readonly name = "OrchestraError";
  /** Stable, such as `not_found`; the HTTP API documents the codes. */
  readonly code: string;

  constructor(code: string, message: string) {
    super(message);
    this.code = code;
  }
}
