// Builds and updates elements. Text from the cluster becomes text nodes, never HTML.

/** @typedef {Node | string | (Node | string)[]} Content */

/** @param {string} id */
export const byId = id => /** @type {HTMLInputElement} */ (document.getElementById(id));

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: Content[]) => HTMLElement} */
export function element(tag, attributes, ...children) {
  const space = ['svg', 'path'].includes(tag) ? '2000/svg' : '1999/xhtml';
  const node = /** @type {HTMLElement} */ (document.createElementNS(`http://www.w3.org/${space}`, tag));
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, String(value));
  node.append(...children.flat());
  return node;
}

/** @type {(main: Content, note: string) => Node} */
export const withNote = (main, note) => element('div', {}, main, element('small', {}, note));

/**
 * `subject` must tell the button from all others: an update keeps one that looks the same, with its action.
 * @type {(label: string, subject: string, action: () => void) => HTMLElement}
 */
export function button(label, subject, action) {
  const node = element('button', { 'aria-label': `${label} ${subject}`.trim() }, label);
  node.onclick = action;
  return node;
}

/**
 * Replaces only what has changed, so that no click is lost, and a screen reader repeats nothing. The focus follows a row
 * that moves.
 * @type {(parent: string | Element, ...children: Content[]) => void}
 */
export function fill(parent, ...children) {
  const [node, focused] = [typeof parent === 'string' ? byId(parent) : parent, document.activeElement];
  update(node, element('div', {}, ...children));
  if (focused?.isConnected) return;
  /** @type {HTMLElement | undefined} */ ([...node.querySelectorAll('a, button')].find(it => it.isEqualNode(focused)))?.focus();
}

/** @type {(old: Node, next: Node) => void} */
function update(old, next) {
  const wanted = [...next.childNodes];
  [...old.childNodes].slice(wanted.length).forEach(child => child.remove());
  wanted.forEach((child, at) => {
    const present = old.childNodes[at];
    if (!present) old.appendChild(child);
    else if (present.cloneNode().isEqualNode(child.cloneNode())) update(present, child);
    else present.replaceWith(child);
  });
}

/** @type {(id: string, facts: [string, Content | null | undefined][]) => void} */
export function fillFacts(id, facts) {
  fill(id, facts.flatMap(([name, value]) => value ? element('div', {}, element('dt', {}, name), element('dd', {}, value)) : []));
}
