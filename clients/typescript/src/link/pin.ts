export const KEYSPACE_ID = "dunlin-keyspace-id";

/** Keeps all requests of a call in one keyspace, even if its name is given to another one. */
export class Pin {
  id?: string;
  /** The requests that were sent, except `hello`. */
  requests = 0;
  /** The write ids that are sent without the pin, to find out which keyspace they belong to. */
  unpinned = new Set<string | undefined>();

  /** Counts a request, and returns the id for it. */
  use(writeId?: string): string | undefined {
    this.requests++;
    return this.unpinned.has(writeId) ? undefined : this.id;
  }

  /** Handles `keyspace_changed`. Returns whether the call's only request is to be sent again. */
  release(writeId?: string): boolean {
    if (this.requests > 1) return false;
    if (writeId) this.unpinned = new Set([writeId]);
    else this.reset();
    return true;
  }

  /** Moves the pin to the keyspace that has decided an unpinned write. */
  follow(writeId: string | undefined, keyspaceId: string | undefined, needsNewId: boolean): void {
    // Another write may still be found in the renamed keyspace.
    if (needsNewId && this.unpinned.size > 1) return;
    if (this.unpinned.has(writeId)) this.id = keyspaceId ?? this.id;
  }

  /** Lets a call that has had no effect start over. */
  reset(): void {
    [this.id, this.requests] = [undefined, 0];
  }
}
