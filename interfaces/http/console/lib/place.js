// Where the user is. It stands behind the `#`, so it can be linked.

/** @import { Backup, Cluster, Hot, Keyspace, Rights, Source } from "./api.js" */
/** @import { History } from "./history.js" */

/**
 * What all pages share.
 * @typedef {object} Session
 * @property {Rights} rights
 * @property {History} history
 * @property {Source<Cluster>} cluster
 * @property {Source<{ keyspaces: Keyspace[] }>} keyspaces
 * @property {Source<{ backups: Backup[] }>} backups
 * @property {Source<Hot>} hot
 * @property {() => void} redraw
 */

/**
 * @typedef {object} Page
 * @property {HTMLElement} element
 * @property {() => void} draw Shows what the session knows.
 * @property {() => void} [poll] Asks for what the page needs beside the state of the nodes.
 * @property {(query: URLSearchParams) => void} [go] Follows a change of the parameters.
 * @property {() => boolean} [hasDraft] Whether leaving would lose what the user has typed.
 * @property {() => void} [close]
 */

/**
 * Returns a link to a page. Empty parameters are left out.
 * @param {string} page
 * @param {Record<string, string>} parameters
 */
export function link(page, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  return `#/${page}${query.size ? `?${query}` : ""}`;
}

export function here() {
  const [page, ...query] = location.hash.replace(/^#\/?/, "").split("?");
  return { page, query: new URLSearchParams(query.join("?")) };
}

/**
 * Returns the keyspaces that the user may read, or `undefined` before the first answer. Nobody
 * reaches `system` over HTTP.
 * @param {Session} session
 */
export function readable(session) {
  return session.keyspaces.data?.keyspaces.filter((it) => it.keyspace !== "system");
}

/**
 * @param {Session} session
 * @param {string} keyspace
 */
export function isMerging(session, keyspace) {
  return readable(session)?.find((it) => it.keyspace === keyspace)?.merging ?? false;
}

export const NO_KEYSPACE =
  "You cannot read any keyspace. Create a token with `dunlin token create NAME --read KEYSPACE`.";
