package PVE::Storage::Custom::Torus::Qemu;

# What the plugin asks of running virtual machines. File names in comments are those of Proxmox's qemu-server 9.2.

use v5.36;

use List::Util qw(first);

use PVE::Storage::Custom::Torus::Command qw(read_file retry);

sub monitor($vmid, $command, %arguments) {
    # Not at compile time: the modules of qemu-server load the storage plugins.
    require PVE::QemuServer::Monitor;
    return PVE::QemuServer::Monitor::mon_cmd($vmid, $command, %arguments);
}

# Returns the virtual machine with this process, and the top block node of its disk. The number in the disk's name may be another
# one, as with the disks of Kubernetes.
sub growable_disk($pid, $volume) {
    # vm_pidfile_name in QemuServer/Helpers.pm
    my ($vmid) = read_file("/proc/$pid/cmdline") =~ m{\0-pidfile\0 [^\0]* / (\d+) \.pid\0}x
        or die "process $pid is not a virtual machine\n";
    # QEMU describes a disk by its address, or by its options in JSON.
    my $disk = first { ($_->{inserted}{file} // '') =~ m{["/] \Q$volume\E ["?]}x } monitor($vmid, 'query-block')->@*
        or die "VM $vmid does not use $volume\n";
    # Only disks of -drive have this name. Proxmox uses that for old machine versions, and cannot pass reconnect-delay there.
    die "VM $vmid would get I/O errors; stop it first, or set its machine version to 10.0 or later\n" if $disk->{device};
    return ($vmid, $disk->{inserted}{'node-name'});
}

# The server soon ends the connection of a volume that has grown. QEMU learns the size when it connects again, which takes a
# request. Proxmox tries block_resize only once (resize in QemuServer/Blockdev.pm), so this waits until it works.
sub grow($vmid, $node, $bytes) {
    return retry(30, sub {
        monitor($vmid, 'human-monitor-command', 'command-line' => qq(qemu-io $node "read -q 0 512"), timeout => 30);
        monitor($vmid, 'block_resize', 'node-name' => $node, size => int($bytes), timeout => 30);
    });
}

# The agent's errors arrive as results (check_agent_error in QemuServer/Agent.pm).
sub ask_agent($vmid, $command) {
    my $result = monitor($vmid, $command) // die "the guest agent does not answer\n";
    die "$result->{error}{desc}\n" if ref($result) eq 'HASH' && $result->{error};
    return $result;
}

1;
