#!/usr/bin/perl -T
# The calls that need no running guest.

use v5.36;

use Test::More;

use Harness qw(io listed plugin refused timed torusctl);

my $MIB = 1 << 20;
sub allocate($vmid, $name = undef, $kib = 4096) { return plugin->alloc_image('pve', {}, $vmid, 'raw', $name, $kib) }
sub size($disk) { return scalar plugin->volume_size_info({}, 'pve', $disk) }

my $host_version;
sub PVE::Storage::APIVER() { return $host_version }

subtest storage => sub {
    for ([11, 12], [13, 13], [15, 15], [16, 15]) {
        $host_version = $_->[0];
        is(plugin->api, $_->[1]);
    }
    is(plugin->type, 'torus');
    is_deeply(plugin->plugindata->{content}[1], { images => 1, rootdir => 1 });
    ok(plugin->options->{$_}) for 'shared', keys plugin->properties->%*;
    plugin->on_add_hook('pve', my $config = {});
    ok($config->{shared});
    is_deeply(\@PVE::Storage::Plugin::SHARED_STORAGE, ['torus']);    ## no critic (ProhibitPackageVars) - it is Proxmox's
    plugin->on_update_hook_full('pve', $config, { nodes => 'a' }, undef, {});
    refused(qr/always shared/, on_update_hook => 'pve', { shared => 0 });
    refused(qr/always shared/, on_update_hook_full => 'pve', $config, {}, ['shared'], {});
    ok(plugin->activate_storage('pve', {}, {}));
    like(plugin->get_identity({}, 'pve'), qr/\A[\da-f-]{36}\z/);

    my ($total, $free, $used, $active) = plugin->status('pve', {}, {});
    ok($active && $free > 0 && $free + $used == $total);
    cmp_ok($total, '<', 1024 * $MIB, 'three copies on three peers of 1 GiB');
    is((plugin->status('pve', { 'torus-replication' => 2, 'torus-class' => 'ssd' }))[0], $total * 1.5);
    refused(qr/no disk has the class/, status => 'pve', { 'torus-class' => 'tape' });
    timed('status', sub { plugin->status('pve', {}) });
};

subtest disks => sub {
    is(allocate(100), "vm-100-disk-$_") for 0, 1;
    allocate(1000, 'vm-1000-of-100-too');
    {
        my @warnings;
        local $SIG{__WARN__} = sub($warning) { push @warnings, $warning };
        my %options = ('torus-replication' => 2, 'torus-class' => 'ssd', 'torus-home' => 'follow', 'torus-history' => '1h');
        plugin->alloc_image('pve.2', \%options, 100, 'raw', undef, 4);
        like("@warnings", qr/only 1 host for its 2 copies/);
    }
    my $info = torusctl(qw(volume info pve.2.vm-100-disk-0));
    is_deeply([$info->@{qw(replication class home history_ms)}], [2, 'ssd', 'follow', 3_600_000]);
    is_deeply(listed(100), [qw(pve:vm-100-disk-0 pve:vm-100-disk-1)]);
    is_deeply(listed(undef, ['pve:vm-100-disk-1']), ['pve:vm-100-disk-1']);
    is(scalar listed()->@*, 3);
    is_deeply([plugin->volume_size_info({}, 'pve', 'vm-100-disk-0', 5)], [4 * $MIB, 'raw', 0, undef]);
    is_deeply([(plugin->path({}, 'vm-100-disk-0', 'pve'))[1, 2]], [100, 'images']);
    ok(plugin->activate_volume('pve', {}, 'vm-100-disk-0'));

    io('write -P 1 0 1M', 'vm-100-disk-0');
    plugin->volume_resize({}, 'pve', 'vm-100-disk-0', 8 * $MIB, undef, undef);
    is(plugin->rename_volume({}, 'pve', 'vm-100-disk-0', 101), 'pve:vm-101-disk-0');
    is(size('vm-101-disk-0'), 8 * $MIB);
    io('read -P 1 0 1M', 'vm-101-disk-0');
    refused(qr/exists/, rename_volume => {}, 'pve', 'vm-101-disk-0', 100, 'vm-100-disk-1');
    refused(qr/no volume/, activate_volume => 'pve', {}, 'vm-100-disk-0');

    is(scalar plugin->free_image('pve', {}, 'vm-101-disk-0'), undef);
    is_deeply(listed(101), []);
    torusctl(qw(volume undelete pve.vm-101-disk-0));
    io('read -P 1 0 1M', 'vm-101-disk-0');
};

subtest names => sub {
    for my $name (map { "vm-102-$_" } qw(state-before_update state-suspend-2026-01-31 cloudinit fleece-0 pvc-0b6e-41f2.raw)) {
        is(allocate(102, $name), $name);
        is_deeply(listed(102), ["pve:$name"]);
        io('write -P 1 0 4k', $name);
        plugin->free_image('pve', {}, $name);
    }
    my @trash = map { $_->{name} } torusctl(qw(volume list --deleted pve.vm-102-*))->{volumes}->@*;
    is("@trash", 'pve.vm-102-cloudinit pve.vm-102-pvc-0b6e-41f2.raw', 'saved RAM and fleecing images skip the trash');
    io('read -P 0 0 4k', allocate(102, 'vm-102-cloudinit'));
    is(size(allocate(102, undef, $_)), $_ << 10, 'EFI variables have their exact size') for 128, 528;
    is(size(my $odd = allocate(102, undef, 5)), 5 << 10);
    plugin->volume_resize({}, 'pve', $odd, 7 << 10);
    is(size($odd), 7 << 10);
    io($_, $odd) for 'write -P 1 6k 1k', 'read -P 1 6k 1k';
    refused(qr/not a name/, free_image => 'pve', {}, $_) for 'vm-102-*', 'vm-102-a b', "vm-102-a\n", '--now', 'vm-1-a/vm-2-b';
    refused(qr/not a valid name/, volume_snapshot_delete => {}, 'pve', 'vm-102-disk-0', '*');
    refused(qr/must begin/, alloc_image => 'pve', {}, 10, 'raw', 'vm-102-other', 4);
    refused(qr/exists/, alloc_image => 'pve', {}, 102, 'raw', 'vm-102-disk-0', 4);
    refused(qr/only raw/, alloc_image => 'pve', {}, 102, 'qcow2', undef, 4);
};

subtest 'a second of the history' => sub {
    my @disks = (allocate(109), allocate(109));
    torusctl(qw(volume set --history 1h), map { "pve.$_" } @disks);
    io('write -P 1 0 1M', $_) for @disks;
    sleep(2);
    local $ENV{TORUS_AS_OF} = 'now';
    for my $disk (@disks) {
        io('write -P 2 0 1M', $disk) if $disk ne $disks[0];
        plugin->volume_snapshot({}, 'pve', $disk, 'then');
        io('read -P 1 0 1M', $disk, 'then');
    }
    plugin->volume_snapshot_rollback({}, 'pve', $disks[1], 'then');
    io('read -P 1 0 1M', $disks[1]);
    plugin->free_image('pve', {}, $_) for @disks;
};

subtest snapshots => sub {
    my $disk = allocate(103);
    is(plugin->volume_qemu_snapshot_method('pve', {}, $disk), 'storage');
    for my $n (1, 2) {
        plugin->volume_resize({}, 'pve', $disk, $n * 8 * $MIB);
        io("write -P $n 0 1M", $disk);
        plugin->volume_snapshot({}, 'pve', $disk, "s$n");
    }
    io('read -P 1 0 1M', $disk, 's1');
    is(plugin->qemu_blockdev_options({}, 'pve', $disk, '10.0', { 'snapshot-name' => 's1' })->{export}, "pve.$disk\@s1");
    for my $n (1, 2) {
        ok(plugin->volume_rollback_is_possible({}, 'pve', $disk, "s$n", []));
        plugin->volume_snapshot_rollback({}, 'pve', $disk, "s$n");
        io("read -P $n 0 1M", $disk);
        is(size($disk), $n * 8 * $MIB);
    }
    plugin->volume_snapshot_delete({}, 'pve', $disk, 's1', 0);
    refused(qr/no snapshot/, volume_rollback_is_possible => {}, 'pve', $disk, 's1');
    refused(qr/cannot be resized/, volume_resize => {}, 'pve', $disk, 32 * $MIB, 0, 's2');
    plugin->free_image('pve', {}, $disk);
    is_deeply(listed(103), []);
};

subtest templates => sub {
    my $disk = allocate(104, undef, 32 << 20);
    refused(qr/only templates/, clone_image => {}, 'pve', $disk, 105);
    torusctl(qw(volume create pve.base-104-disk-0 1MiB));
    refused(qr/exists/, create_base => 'pve', {}, $disk);
    torusctl(qw(volume delete pve.base-104-disk-0));
    io('write -P 1 0 16M', $disk);
    is(my $base = plugin->create_base('pve', {}, $disk), 'base-104-disk-0');
    refused(qr/already/, create_base => 'pve', {}, $base);

    my @features = qw(clone copy rename replicate snapshot sparseinit template);
    for (['copy rename snapshot sparseinit template', $disk], ['clone copy sparseinit', $base], ['copy snapshot', $disk, 's']) {
        my ($expected, @source) = @$_;
        is(join(' ', grep { plugin->volume_has_feature({}, $_, 'pve', @source) } @features), $expected);
    }

    my $clone;
    timed('a linked clone of 32 GiB', sub { $clone = plugin->clone_image({}, 'pve', $base, 105) });
    is_deeply([plugin->parse_volname($clone)], ['images', 'vm-105-disk-0', 105, $base, 104, '', 'raw']);
    is_deeply(listed(105), ["pve:$base/vm-105-disk-0"]);
    io($_, $clone) for 'read -P 1 0 16M', 'write -P 2 0 4k';
    io('read -P 1 0 4k', $base);
    plugin->volume_resize({}, 'pve', $base, (33 << 30) + 1024);
    is(size(my $larger = plugin->clone_image({}, 'pve', $base, 105)), (33 << 30) + 1024);
    plugin->free_image('pve', {}, $larger);

    is(plugin->rename_volume({}, 'pve', $clone, 106), "pve:$base/vm-106-disk-0");
    is(my $derived = plugin->create_base('pve', {}, "$base/vm-106-disk-0"), "$base/base-106-disk-0");
    is($clone = plugin->clone_image({}, 'pve', $derived, 107), 'base-106-disk-0/vm-107-disk-0');
    io('read -P 2 0 4k', $clone);
    plugin->free_image('pve', {}, $_) for $clone, $derived, $base;
    is_deeply(listed($_), []) for 104 .. 107;
};

done_testing;
