#!/usr/bin/perl -T
# The disks of containers, and TPM state. The order of the calls is that of Proxmox's pve-container and qemu-server.

use v5.36;

use Test::More;

use Harness qw(plugin read_file refused run torusctl);

sub mapped(@source) { return plugin->map_volume('pve', {}, @source) }
sub is_shared($disk) { return scalar torusctl(qw(volume info), "pve.$disk")->{shared_by}->@* }
mkdir($_) for qw(root backup);

subtest container => sub {
    my $disk = plugin->alloc_image('pve', {}, 200, 'raw', undef, 32 << 10);
    my $device = mapped($disk);
    is(mapped($disk), $device);
    ok(!is_shared($disk));
    run(qw(mkfs.ext4 -q), $device);
    run('mount', $device, 'root');
    run(qw(cp /etc/passwd root/first));

    ok(plugin->volume_snapshot_needs_fsfreeze);
    run(qw(fsfreeze --freeze root));
    plugin->volume_snapshot({}, 'pve', $disk, $_) for qw(kept vzdump);
    run(qw(fsfreeze --unfreeze root));
    run('mount', '-o', 'ro,noload', mapped($disk, 'vzdump'), 'backup');
    is(read_file('backup/first'), read_file('/etc/passwd'));
    run(qw(umount backup));
    plugin->volume_snapshot_delete({}, 'pve', $disk, 'vzdump');

    plugin->volume_resize({}, 'pve', $disk, 64 << 20, 0);
    is(int(run(qw(blockdev --getsize64), $device)), 64 << 20);
    run('resize2fs', $device);
    refused(qr/unmount it first/, deactivate_volume => 'pve', {}, $disk, undef, {});
    run(qw(mv root/first root/second));
    run(qw(umount root));

    plugin->volume_snapshot_rollback({}, 'pve', $disk, 'kept');
    mapped($disk);
    my $clone = plugin->clone_image({}, 'pve', plugin->create_base('pve', {}, $disk), 201);
    run('mount', mapped($clone), 'root');
    is(read_file('root/first'), read_file('/etc/passwd'));
    run(qw(umount root));
    plugin->free_image('pve', {}, $clone);
    refused(qr/journalctl/, map_volume => 'pve', {}, $clone);
};

subtest snapshots => sub {
    my $disk = plugin->alloc_image('pve', {}, 202, 'raw', undef, 32 << 10);
    run(qw(mkfs.ext4 -q), mapped($disk));
    plugin->volume_snapshot({}, 'pve', $disk, $_) for qw(copied vzdump);
    mapped($disk, 'copied');
    run('mount', '-o', 'ro,noload', mapped($disk, 'vzdump'), 'backup');
    plugin->deactivate_volume('pve', {}, $disk, undef, {});
    like(run(qw(ls backup)), qr/lost\+found/, 'a backup continues after its container has stopped');
    run(qw(umount backup));

    # Another host replaces the snapshot.
    torusctl(qw(snapshot delete --when-unused), "pve.$disk\@copied");
    run(qw(qemu-io -f raw -c), 'write -P 7 0 4k', "nbd+unix:///pve.$disk?socket=other.sock");
    torusctl(qw(snapshot create), "pve.$disk\@copied");
    ok(run(qw(qemu-io -r -f raw -c), 'read -P 7 0 4k', mapped($disk, 'copied')));
    plugin->free_image('pve', {}, $disk);
};

subtest tpm => sub {
    my $disk = plugin->alloc_image('pve', {}, 100, 'raw', undef, 4096);
    my $device = mapped($disk);
    ok(is_shared($disk));
    is_deeply(plugin->qemu_blockdev_options({}, 'pve', $disk, '10.0', {}), { driver => 'host_device', filename => $device });
    # The other host of a migration takes its turn.
    my $other = "nbd+unix:///pve.$disk?socket=other.sock";
    ok(run(qw(qemu-io -f raw -t none -c), @$_))
        for ['write -P 1 0 4k', $device], ['read -P 1 0 4k', $other], ['write -P 2 0 4k', $other], ['read -P 2 0 4k', $device];
    ok(plugin->deactivate_volume('pve', {}, $disk, undef, {})) for 1, 2;

    my $large = plugin->alloc_image('pve', {}, 100, 'raw', undef, 8192);
    mapped($large);
    ok(is_shared($large), 'other storages round TPM state up');
    plugin->unmap_volume('pve', {}, $large);
};

like(run(qw(torusblk list)), qr/No volume/);
done_testing;
