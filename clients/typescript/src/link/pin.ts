export const KEYSPACE_ID = "dunlin-keyspace-id";

/** Keeps all requests of a call in one keyspace, even if its name is given to another one. */
export class Pin {
  id?: string;
  /** The requests that were sent, except `hello`. */
  requests = 0;

  /** Handles `keyspace_changed`. Returns whether the call has done nothing, and starts over. */
  release(): boolean {
    if (this.requests > 1) return false;
    [this.id, this.requests] = [undefined, 0];
    return true;
  }
}
