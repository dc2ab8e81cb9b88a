// Builds and updates elements. Text from the cluster becomes text nodes, never HTML.

/** @typedef {Node | string | false | null | undefined | Contents} Content the last three of its simple types show nothing */
/** @typedef {{[index: number]: Content, length: number}} Contents */
/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: any) => void)>} Attributes */

const HANDLERS = /** @type {const} */ ([
  'onclick',
  'oninput',
  'onkeydown',
  'onblur',
  'onpointermove',
  'onpointerleave',
]);
const SHAPES = ['svg', 'path', 'line', 'rect', 'circle', 'text'];

/** @param {string} id */
export const byId = id => /** @type {HTMLInputElement} */ (document.getElementById(id));

/**
 * `tag` may have classes, like `p.faint`. An attribute that is false or null is left out.
 * @type {(tag: string, attributes?: Attributes, ...children: Content[]) => HTMLElement}
 */
export function element(tag, attributes = {}, ...children) {
  const [name, ...classes] = tag.split('.');
  const space = SHAPES.includes(name) ? '2000/svg' : '1999/xhtml';
  const node = /** @type {HTMLElement} */ (document.createElementNS(`http://www.w3.org/${space}`, name));
  for (const [key, value] of Object.entries(attributes)) {
    // A handler that returned false would cancel its event (HTML Standard, "the event handler processing algorithm").
    if (typeof value === 'function') Object.assign(node, { [key]: (/** @type {Event} */ event) => void value(event) });
    else if (value != null && value !== false) node.setAttribute(key, value === true ? '' : String(value));
  }
  node.classList.add(...classes.filter(Boolean));
  node.append(...flat(children));
  return node;
}

/** @type {(content: Content) => (Node | string)[]} */
const flat = content =>
  Array.isArray(content) ? content.flatMap(flat) : content ? [/** @type {Node | string} */ (content)] : [];

/**
 * Changes only what differs, so that no click is lost, and a screen reader repeats nothing. An element with `data-key` never
 * turns into another one, so the focus stays with its row and its button.
 * @type {(parent: string | Element, ...children: Content[]) => void}
 */
export function fill(parent, ...children) {
  const focused = /** @type {HTMLElement | null} */ (document.activeElement);
  updateChildren(typeof parent === 'string' ? byId(parent) : parent, element('div', {}, ...children));
  if (focused?.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/** Asks for the page to be drawn again. */
export const redraw = () => void dispatchEvent(new Event('redraw'));

/** @param {Node | undefined} node */
const keyOf = node => (node instanceof Element ? node.getAttribute('data-key') : null);

/** @type {(old: Node, next: Node) => void} */
function updateChildren(old, next) {
  const wanted = [...next.childNodes];
  const keys = new Set(wanted.map(keyOf));
  for (const child of [...old.childNodes]) if (keyOf(child) && !keys.has(keyOf(child))) child.remove();
  const keyed = new Map([...old.childNodes].map(child => [keyOf(child), child]));
  wanted.forEach((child, at) => {
    const [key, here] = [keyOf(child), old.childNodes[at]];
    const present = key ? keyed.get(key) : keyOf(here) ? undefined : here;
    keyed.delete(key);
    if (present?.nodeName !== child.nodeName) return void old.insertBefore(child, here ?? null);
    if (present !== here) old.insertBefore(present, here);
    update(present, child);
  });
  while (old.childNodes.length > wanted.length) old.lastChild?.remove();
}

/** @type {(old: Node, next: Node) => void} */
function update(old, next) {
  if (old.nodeValue !== next.nodeValue) old.nodeValue = next.nodeValue;
  if (!(old instanceof Element)) return;
  const [node, model] = /** @type {HTMLInputElement[]} */ ([old, next]);
  // It is the user who opens details.
  for (const name of node.getAttributeNames())
    if (!model.hasAttribute(name) && name !== 'open') node.removeAttribute(name);
  for (const { name, value } of [...model.attributes])
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  for (const name of HANDLERS) Object.assign(node, { [name]: model[name] });
  if (node.type === 'checkbox') node.checked = model.checked;
  else if (node.type === 'search' && node !== document.activeElement) node.value = model.value;
  updateChildren(node, model);
}
