#!/usr/bin/perl -T
# The calls for a virtual machine that runs, and checks its sectors all the time. This test runs on the host "a".

use v5.36;

use JSON::XS qw(encode_json);
use Test::More;

use Harness qw(plugin read_file refused retry run torusctl trusted);

sub monitor(@arguments) { return PVE::Storage::Custom::Torus::Qemu::monitor(@arguments) }
sub number_in($file) { return int(trusted(read_file($file))) }

sub qemu($host, $vmid, @options) {
    run('nsenter', '--target', number_in("$host.host"), qw(--mount --wd=. qemu-system-x86_64 -accel tcg -m 128 -nodefaults),
        qw(-display none -daemonize -pidfile), "/tmp/$vmid.pid", '-qmp', "unix:/tmp/$vmid.monitor,server,wait=off", @options);
    return;
}

# Proxmox puts a raw node and a throttle node on the plugin's (QemuServer/Blockdev.pm of qemu-server).
sub boot($host, $vmid, $disk, @options) {
    my $raw = { driver => 'raw', file => plugin->qemu_blockdev_options({}, 'pve', $disk, '10.0', {}) };
    my $top = { driver => 'throttle', 'throttle-group' => 'limits', 'node-name' => 'drive-virtio0', file => $raw };
    return qemu(
        $host, $vmid, @options, qw(-kernel kernel -initrd initrd -append), 'console=ttyS0 quiet no_timer_check',
        -serial => "file:$vmid.console",
        -object => 'throttle-group,id=limits',
        -object => 'iothread,id=thread',
        -blockdev => encode_json($top),
        -device => 'virtio-blk,drive=drive-virtio0,iothread=thread',
        -chardev => "socket,id=agent,path=/tmp/$vmid.agent,server=on,wait=off",
        -device => 'virtio-serial',
        -device => 'virtserialport,chardev=agent,name=org.qemu.guest_agent.0',
    );
}

sub stop($vmid) {
    kill(TERM => my $pid = number_in("/tmp/$vmid.pid"));
    return retry(30, sub { die "VM $vmid still runs\n" if kill(0, $pid) });
}

# Between two lines, the guest checks all its sectors.
sub writes($vmid, $expected = qr/sectors/) {
    my ($before, $text) = length(read_file("$vmid.console"));
    retry(120, sub {
        $text = read_file("$vmid.console");
        substr($text, $before) =~ /sectors.*sectors.*\n/s or die "VM $vmid does not write: $text\n";
    });
    unlike($text, qr{WRONG|I/O error});
    return like(substr($text, $before), $expected);
}

my $disk = plugin->alloc_image('pve', {}, 300, 'raw', undef, 32 << 10);
run(qw(qemu-img convert -n -f raw -O raw disk), scalar plugin->path({}, $disk, 'pve'));
$disk = plugin->clone_image({}, 'pve', plugin->create_base('pve', {}, $disk), 301);
plugin->volume_snapshot({}, 'pve', $disk, 'new');

subtest restart => sub {
    boot('a', 301, $disk);
    writes(301, qr/boot 1 /);
    for my $signal (qw(TERM KILL)) {
        kill($signal, my $pid = number_in('/run/torus-vm.pid'));
        retry(70, sub { die "the server still runs\n" if kill(0, $pid) });
        writes(301);
    }
};

subtest freeze => sub {
    my $hook = '/usr/lib/torus/freeze-proxmox';
    run($hook, qw(freeze pve.vm-301-disk-0 pve.vm-301-disk-1));
    is(monitor(301, 'guest-fsfreeze-status'), 'frozen');
    plugin->volume_snapshot({}, 'pve', $disk, 'running');
    like(eval { run($hook, qw(freeze pve.vm-301-disk-0)) } // $@, qr/cannot freeze VM 301/);
    like(eval { run($hook, qw(thaw pve.vm-299-disk-0 pve.vm-301-disk-0)) } // $@, qr/cannot thaw VM 299/);
    writes(301);

    torusctl(qw(volume set pve.vm-301-disk-0 --label freeze=required));
    torusctl(qw(volume set pve.vm-301-disk-0 --snapshots hourly:1));
    retry(120, sub { run(qw(torusctl snapshot list pve.vm-301-disk-0)) =~ /auto-/ or die "no scheduled snapshot\n" });
    torusctl(qw(volume set pve.vm-301-disk-0 --snapshots off));
    writes(301);
};

# Each QEMU has a number of its own, because the hosts share the directory of the monitors.
subtest migrate => sub {
    for my $vmid (302 .. 305) {
        boot($vmid % 2 ? 'a' : 'b', $vmid, $disk, -incoming => "unix:/tmp/$vmid.migration");
        monitor($vmid - 1, 'migrate', uri => "unix:/tmp/$vmid.migration");
        writes($vmid);
        stop($vmid - 1);
    }
};

subtest grow => sub {
    for (['cont', 48 << 20], ['stop', (64 << 20) - 1024]) {
        my ($command, $bytes) = @$_;
        monitor(305, $command);
        plugin->volume_resize({}, 'pve', $disk, $bytes, number_in('/tmp/305.pid'));
        monitor(305, 'block_resize', 'node-name' => 'drive-virtio0', size => int($bytes));
        monitor(305, 'cont');
        my $size = plugin->volume_size_info({}, 'pve', $disk);
        cmp_ok($size, '>=', $bytes);
        writes(305, qr/size $size/);
    }
    my $old = plugin->alloc_image('pve', {}, 310, 'raw', undef, 1024);
    qemu('a', 310, '-S', -drive => 'if=virtio,format=raw,file=' . plugin->path({}, $old, 'pve'));
    refused(qr/machine version/, volume_resize => {}, 'pve', $old, 2 << 20, number_in('/tmp/310.pid'));
    stop(310);
};

subtest rollback => sub {
    refused(qr/in use/, free_image => 'pve', {}, $disk);
    writes(305);
    stop(305);
    for (['new', 1], ['running', 2]) {
        my ($snapshot, $boots) = @$_;
        plugin->volume_snapshot_rollback({}, 'pve', $disk, $snapshot);
        boot('b', 301, $disk);
        writes(301, qr/boot $boots .* size 33554432/);
        stop(301);
    }
    plugin->free_image('pve', {}, $disk);
};

done_testing;
