package PVE::Storage::Plugin;

# Stands in for the base class of Proxmox's storage plugins, with only what ours calls.

use v5.36;

our @SHARED_STORAGE;

sub write_common_header($handle, $bytes) { return syswrite($handle, pack('Q<', $bytes)) }

sub read_common_header($handle) {
    sysread($handle, my $header, 8) == 8 or die "the stream has no header\n";
    return unpack('Q<', $header);
}

sub find_free_diskname($class, $storage, $config, $vmid) {
    my %taken = map { $_->{volid} =~ /-$vmid-disk-(\d+)\z/ ? ($1 => 1) : () } $class->list_images($storage, $config, $vmid)->@*;
    my $number = 0;
    $number++ while $taken{$number};
    return "vm-$vmid-disk-$number";
}

1;
