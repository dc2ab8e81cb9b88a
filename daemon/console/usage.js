// How to use a volume on Linux, in QEMU, in Proxmox and in Kubernetes, with commands to copy.

import { here, hrefWith } from './address.js';
import { element } from './dom.js';
import { shellLine } from './format.js';
import { owner } from './volumes.js';
import { card, faint, shell, tabs } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */
/** @typedef {(volume: Row) => [text: string, ...commands: string[]][]} Recipe */

/** @param {string[]} words */
const line = (...words) => shellLine(words);

/** @type {Recipe} */
const linux = ({ name }) => [
  [
    'Run this on a host of the cluster. It formats a new volume, and mounts it now and at every boot:',
    line('sudo', 'torusblk', 'mount', name, `/mnt/${name}`),
  ],
  ['One host at a time can mount it. To undo this:', line('sudo', 'torusblk', 'unmount', name)],
];

/** @type {Recipe} */
const qemu = ({ name }) => [
  [
    'Run this once on each host that runs guests:',
    'sudo systemctl enable --now torus-vm.socket',
    'sudo adduser libvirt-qemu torus-vm',
  ],
  [
    'With libvirt, add the volume to a guest, whose name replaces GUEST:',
    `${line('torus-libvirt', 'disk', name, 'vdb')} >disk.xml`,
    'virsh attach-device GUEST disk.xml --persistent',
  ],
  [
    'Without libvirt, start QEMU as a member of the group torus-vm, and with this option:',
    line(
      '-drive',
      `file=nbd+unix:///${name}?socket=/run/torus-vm.sock,format=raw,if=virtio,discard=unmap,file.reconnect-delay=300`,
    ),
  ],
];

/** @type {Recipe} */
function proxmox(volume) {
  if (owner(volume)?.startsWith('guest'))
    return [[`This is a disk of ${owner(volume)}. Resize, rename and roll it back only in Proxmox.`]];
  return [
    [
      'On each Proxmox host, install the package torus-proxmox, put the credentials of an admin into ' +
        '/etc/torus/credentials.pem, and run:',
      'systemctl enable --now torus-vm.socket',
    ],
    ['Add the storage once. Proxmox then creates its own volumes:', 'pvesm add torus tank'],
    [
      'To give this volume to a guest, whose ID replaces VMID, name it as one of its disks. It then appears there as unused:',
      line('torusctl', 'volume', 'rename', volume.name, 'tank.vm-VMID-disk-9'),
      'qm disk rescan --vmid VMID',
    ],
  ];
}

/** @type {Recipe} */
function kubernetes({ name, labels, encrypted }) {
  const key = encrypted ? ['--key-secret', 'SECRET'] : [];
  const create = `${line('torusctl', 'kubernetes', 'claims', name, ...key)} | kubectl create -f -`;
  const when = 'If Kubernetes does not have that yet, as after a restore into another cluster:';
  if (labels.claim) return [[`It belongs to the ${owner({ name, labels })}. ${when}`, create]];
  const claim =
    name
      .toLowerCase()
      .match(/[a-z\d]+/g)
      ?.join('-') ?? 'data';
  return [
    [
      `With the CSI driver installed, each new claim gets its own volume. To make the claim ${claim} of this one:`,
      line('torusctl', 'volume', 'set', name, '--label', 'namespace=default', '--label', `claim=${claim}`),
      create,
    ],
  ];
}

/** @type {Record<string, Recipe>} */
const RECIPES = { Linux: linux, QEMU: qemu, Proxmox: proxmox, Kubernetes: kubernetes };

/** @param {Row} volume */
export function usage(volume) {
  const likely = volume.labels.claim ? 'Kubernetes' : owner(volume) ? 'Proxmox' : 'Linux';
  const platform = Object.keys(RECIPES).find(it => it === here().choices.on) ?? likely;
  return card(
    'Use this volume',
    tabs(
      'Where to use it',
      Object.keys(RECIPES).map(it => [it, hrefWith({ on: it }), it === platform]),
    ),
    RECIPES[platform](volume).map(([text, ...commands]) => [
      element('p', {}, text),
      commands.length > 0 && shell(...commands),
    ]),
    volume.encrypted && faint('It is encrypted, so that host also needs its key.'),
  );
}
