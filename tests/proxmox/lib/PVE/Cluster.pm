package PVE::Cluster;

# Stands in for Proxmox's list of guests.

use v5.36;

sub get_vmlist() { return { ids => { 100 => { type => 'qemu' }, 200 => { type => 'lxc' } } } }

1;
