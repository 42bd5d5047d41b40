// Builds the page. Strings always become text nodes, never markup.

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | Leaf[]} Child */
/** @typedef {Record<string, string | number | boolean | undefined>} Attributes */

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined && value !== false) {
      element.setAttribute(name, value === true ? "" : String(value));
    }
  }
  for (const node of nodesOf(children)) element.append(node);
  return element;
}

/** @param {Child[]} children */
function nodesOf(children) {
  const shown = children.flat().filter((it) => it === 0 || Boolean(it));
  return shown.map((it) => (it instanceof Node ? it : document.createTextNode(String(it))));
}

/**
 * Creates an HTML element.
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {Attributes} attributes
 * @param {...Child} children
 */
export function h(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * Creates an SVG element.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {...Child} children
 */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Replaces the children of an element.
 * @param {Element} parent
 * @param {...Child} children
 */
export function put(parent, ...children) {
  parent.replaceChildren(...nodesOf(children));
}

/**
 * Like `put`, but changes only what differs, so that focus, selection and scrolling survive a live
 * update. Listeners are not carried over: use it for text and links.
 * @param {Element} parent
 * @param {...Child} children
 */
export function patch(parent, ...children) {
  patchNodes(parent, nodesOf(children));
}

/**
 * @param {Element} parent
 * @param {Node[]} wanted
 */
function patchNodes(parent, wanted) {
  const present = [...parent.childNodes];
  for (const [at, node] of wanted.entries()) {
    const old = present[at];
    if (!old) {
      parent.append(node);
    } else if (old.nodeName !== node.nodeName) {
      old.replaceWith(node);
    } else if (old instanceof Element && node instanceof Element) {
      for (const name of old.getAttributeNames()) {
        if (!node.hasAttribute(name)) old.removeAttribute(name);
      }
      for (const { name, value } of node.attributes) {
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      }
      patchNodes(old, [...node.childNodes]);
    } else if (old.nodeValue !== node.nodeValue) {
      old.nodeValue = node.nodeValue;
    }
  }
  for (const old of present.slice(wanted.length)) old.remove();
}

/**
 * @param {string} label
 * @param {() => unknown} action
 * @param {Attributes} attributes
 */
export function button(label, action, attributes = {}) {
  const element = h("button", { type: "button", ...attributes }, label);
  element.addEventListener("click", action);
  return element;
}

/**
 * @param {() => unknown} action
 * @param {Attributes} attributes
 * @param {...Child} children
 */
export function form(action, attributes, ...children) {
  const element = h("form", attributes, ...children);
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    action();
  });
  return element;
}

let fields = 0;

/**
 * Gives a control its label.
 * @param {string} label
 * @param {HTMLElement} control
 */
export function field(label, control) {
  fields += 1;
  control.id = `field-${fields}`;
  return h("div", { class: "field" }, h("label", { for: control.id }, label), control);
}

/** The attributes of a control whose text no browser may correct or send to a spelling service. */
export const VERBATIM = { spellcheck: "false", autocapitalize: "off", autocomplete: "off" };

/**
 * Sets the options of a list, as pairs of value and label.
 * @param {HTMLSelectElement} select
 * @param {string[][]} options
 * @param {string} chosen
 */
export function offer(select, options, chosen) {
  patch(
    select,
    options.map(([value, label]) => h("option", { value }, label ?? value)),
  );
  if (select.value !== chosen) select.value = chosen;
}

/**
 * @param {string} title
 * @param {...Child} children
 */
export function card(title, ...children) {
  return h("section", { class: "card", "aria-label": title }, h("h2", {}, title), ...children);
}

/** @param {...Child} children */
export function note(...children) {
  return h("p", { class: "note" }, ...children);
}

/**
 * Shows a sentence. As in the messages of the cluster, backticks enclose code.
 * @param {string} text
 */
export function prose(text) {
  return text.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part));
}

/** @typedef {"good" | "info" | "warn" | "bad"} Tone */

/**
 * @param {Tone} tone
 * @param {string} text
 */
export function message(tone, text) {
  return h("p", { class: `message ${tone}` }, prose(text));
}

/**
 * @param {Tone} tone
 * @param {string} word
 */
export function badge(tone, word) {
  return h("span", { class: `badge ${tone}` }, word);
}

/**
 * Creates a table that scrolls by itself if it is too wide. Each row begins with its header. A head
 * that begins with `>` belongs to a column of numbers.
 * @param {string} label
 * @param {string[]} heads
 * @param {Child[][]} rows
 */
export function table(label, heads, rows) {
  const kinds = heads.map((head) => (head.startsWith(">") ? "number" : undefined));
  const head = heads.map((text, at) =>
    h("th", { scope: "col", class: kinds[at] }, text.replace(/^>/, "")),
  );
  const body = rows.map(([first, ...rest]) => {
    const cells = rest.map((cell, at) => h("td", { class: kinds[at + 1] }, cell));
    return h("tr", {}, h("th", { scope: "row" }, first), cells);
  });
  const parts = [h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)];
  return h("div", { class: "scroll", tabindex: 0 }, h("table", { "aria-label": label }, parts));
}

/**
 * Creates a list of names and values. Pairs without a value are left out.
 * @param {[Child, Child][]} pairs
 */
export function facts(pairs) {
  const shown = pairs.filter(([, value]) => value);
  const items = shown.map(([name, it]) => h("div", {}, h("dt", {}, name), h("dd", {}, it)));
  return h("dl", { class: "facts" }, items);
}
