package PVE::Storage::Plugin;

# Stands in for the base class of Proxmox's storage plugins, with the only method that ours calls.

use v5.36;

sub find_free_diskname($class, $storage, $config, $vmid) {
    my %taken = map { $_->{volid} =~ /-$vmid-disk-(\d+)\z/ ? ($1 => 1) : () } $class->list_images($storage, $config, $vmid)->@*;
    my $number = 0;
    $number++ while $taken{$number};
    return "vm-$vmid-disk-$number";
}

1;
