package PVE::Storage::Custom::TorusPlugin;

# The storage type "torus" of Proxmox VE 9. The disk STORAGE:NAME is the volume STORAGE.NAME.
#
# The arguments and results of the methods are those that PVE/Storage.pm of pve-storage 9.1 passes and expects. The order of
# $storage and $config differs between them. Later versions append arguments, so all methods accept more.

use v5.36;

use List::Util qw(any max min);

use PVE::Cluster;
use PVE::Storage::Custom::Torus::Command qw(attempt torusctl torusctl_within transfer);
use PVE::Storage::Custom::Torus::Kernel;
use PVE::Storage::Custom::Torus::Qemu;

use parent qw(PVE::Storage::Plugin);

my $SOCKET = '/run/torus-vm.sock';
# What linked clones are made of. Users of Proxmox cannot begin the name of a snapshot with an underscore.
my $TEMPLATE = '_template';
my $DISK = qr/(?:vm|base)-\d+-[\w.-]+/a;
# Saved RAM (__snapshot_save_vmstate in qemu-server's QemuConfig.pm), and the images that a backup needs while it runs
# (allocate_fleecing_images in VZDump/QemuServer.pm).
my $TRANSIENT = qr/\A vm-\d+- (?: state- | fleece-\d+\z )/ax;
# The size of a disk in eight bytes, and then its content.
my $STREAM = 'raw+size';
# How long an activation waits. After a power failure, other hosts may boot much later than this one.
my $START_SECONDS = 300;

# Also for a storage that was written into storage.cfg, and has passed no hook (parse_config in PVE/Storage/Plugin.pm).
push @PVE::Storage::Plugin::SHARED_STORAGE, 'torus';    ## no critic (ProhibitPackageVars) - Proxmox has no other way

# ---- Names

# Untaints a name, and refuses what torusctl would take for a pattern or an option.
my sub checked($name) {
    return $name =~ /\A(\w[\w.-]*)\z/a ? $1 : die "'$name' is not a valid name in Torus\n";
}

my sub owner($disk) {
    return $disk && $disk =~ /(\d+)/ ? $1 : undef;
}

# Proxmox finds the linked clones of a template by names like TEMPLATE/DISK (volume_is_base_and_used in PVE/Storage.pm).
my sub split_name($name) {
    my @parts = $name =~ m{\A (?: ((?=base) $DISK) / )? ($DISK) \z}x or die "'$name' is not a name like vm-100-disk-0\n";
    return @parts;
}

my sub join_name($template, $disk) {
    return $template ? "$template/$disk" : $disk;
}

my sub volume($storage, $name, $snapshot = undef) {
    return checked("$storage." . (split_name($name))[1]) . (length($snapshot) ? '@' . checked($snapshot) : '');
}

# The only entry in a list of "volumes" or "snapshots". Unlike 'volume info', a list reads no blocks, so it is always quick.
my sub listed($list, $kind, $name) {
    return $list->{$kind}[0] // die 'there is no ' . ($kind =~ s/s\z//r) . " $name\n";
}

my sub template_of($storage, $info) {
    return ($info->{parent} // '') =~ /\A \Q$storage\E \. ($DISK) \@$TEMPLATE \z/x ? $1 : undef;
}

sub parse_volname($class, $name, @) {
    my ($template, $disk) = split_name($name);
    return ('images', $disk, owner($disk), $template, owner($template), scalar($disk =~ /\Abase/), 'raw');
}

# ---- The storage

# Proxmox warns about every version but its own, and refuses those that it cannot serve.
sub api(@) { return max(12, min(15, PVE::Storage::APIVER())) }

sub type(@) { return 'torus' }

sub plugindata(@) {
    return {
        content => [map { +{ images => 1, rootdir => 1 } } qw(possible default)],
        format => [{ raw => 1 }, 'raw'],
        'sensitive-properties' => {},
    };
}

# All plugins share one namespace for these.
sub properties(@) {
    return {
        'torus-class' => { type => 'string', description => 'The class of the drives that store new disks, like ssd.' },
        'torus-history' => { type => 'string', description => 'How far back new disks can be rewound, like 24h.' },
        'torus-home' => { type => 'string', description => 'The host that has a copy of new disks, follow or none.' },
        'torus-replication' => { type => 'integer', minimum => 1, description => 'The number of copies of new disks.' },
    };
}

sub options($class, @) {
    return { map { $_ => { optional => 1 } } qw(bwlimit content disable nodes shared), keys $class->properties->%* };
}

# Hosts that still have version 0.2 of this plugin need the option. Proxmox saves $config after this call (API2/Storage/Config.pm).
sub on_add_hook($class, $storage, $config, @) {
    $class->on_update_hook($storage, $config);
    $config->{shared} = 1;
    return;
}

# Without "shared", Proxmox would not lock the storage on all hosts.
sub on_update_hook($class, $storage, $changes, @) {
    die "a Torus storage is always shared\n" if exists($changes->{shared}) && !$changes->{shared};
    return;
}

sub on_update_hook_full($class, $storage, $config, $changes, $deleted, @) {
    return $class->on_update_hook($storage, { %$changes, map { $_ => undef } @{ $deleted // [] } });
}

sub activate_storage(@) {
    die "$SOCKET is missing; run 'systemctl enable --now torus-vm.socket'\n" if !-S $SOCKET;
    return 1;
}

# The options of torusctl for those of the storage. A home may be an IPv6 address in brackets, and torusctl checks all values.
my sub settings($config, @names) {
    return map { "--$_=$config->{qq(torus-$_)}" =~ /\A(.+)\z/s } grep { $config->{"torus-$_"} } @names;
}

# Each host polls its storages one after the other (storage_info in PVE/Storage.pm), so a slow answer delays them all.
sub status($class, $storage, $config, @) {
    my $space = torusctl_within(2.8, 'space', settings($config, qw(class replication)));
    return ($space->@{qw(usable free used)}, 1);
}

sub get_identity(@) { return torusctl('status')->{cluster} }

# ---- Disks

sub list_images($class, $storage, $config, $vmid = undef, $wanted = undef, @) {
    my @images;
    my $pattern = checked($storage) . ($vmid && !$wanted ? '.*-' . checked($vmid) . '-*' : '.*');
    for my $info (torusctl(qw(volume list), $pattern)->{volumes}->@*) {
        my ($disk) = $info->{name} =~ /\A \Q$storage\E \. ($DISK) \z/x or next;
        next if $disk =~ /\.importing-[[:xdigit:]]{8}\z/;
        my $id = "$storage:" . join_name(template_of($storage, $info), $disk);
        next if $wanted ? !any { $_ eq $id } @$wanted : $vmid && $vmid != owner($disk);
        push @images, { volid => $id, vmid => owner($disk), format => 'raw', $info->%{qw(size used)} };
    }
    return \@images;
}

sub volume_size_info($class, $config, $storage, $name, $seconds = undef, @) {
    my $volume = volume($storage, $name);
    my $info = listed(torusctl_within($seconds || 10, qw(volume list), $volume), volumes => $volume);
    return wantarray ? ($info->{size}, 'raw', $info->{used} // 0, template_of($storage, $info)) : $info->{size};
}

sub alloc_image($class, $storage, $config, $vmid, $format, $name, $kibibytes, @) {
    die "Torus stores only raw disks, not $format\n" if $format ne 'raw';
    $name ||= $class->find_free_diskname($storage, $config, $vmid);
    die "the name '$name' must begin with vm-$vmid-\n" if index($name, "vm-$vmid-") != 0;
    # QEMU moves a running disk only to one of the same size (blockdev_mirror in qemu-server's QemuServer/BlockJob.pm).
    my @size = (checked("${kibibytes}KiB"), '--exact-size');
    torusctl(qw(volume create), volume($storage, $name), @size, settings($config, qw(class history home replication)));
    return $name;
}

my sub snapshots($volume) {
    return map { $_->{name} } torusctl(qw(snapshot list), $volume)->{snapshots}->@*;
}

# Proxmox has made sure that a template has no linked clones. Those in the trash still need its data.
sub free_image($class, $storage, $config, $name, @) {
    my $volume = volume($storage, $name);
    my @snapshots = snapshots($volume);
    $class->unmap_volume($storage, $config, $name, $_) for undef, @snapshots;
    torusctl(qw(snapshot unprotect), "$volume\@$TEMPLATE") if any { $_ eq $TEMPLATE } @snapshots;
    torusctl(qw(volume delete), $name =~ $TRANSIENT ? qw(--now --force) : '--when-unused', $volume);
    return;
}

sub rename_volume($class, $config, $storage, $name, $vmid, $new_name = undef, @) {
    $new_name ||= $class->find_free_diskname($storage, $config, $vmid);
    $class->unmap_volume($storage, $config, $name);
    torusctl(qw(volume rename), volume($storage, $name), volume($storage, $new_name));
    return "$storage:" . join_name((split_name($name))[0], $new_name);
}

# $pid is that of QEMU if it runs (resize in qemu-server's Blockdev.pm). For containers it is 0, and resize2fs follows at once.
sub volume_resize($class, $config, $storage, $name, $bytes, $pid = 0, $snapshot = undef, @) {
    die "a snapshot cannot be resized\n" if $snapshot;
    my $volume = volume($storage, $name);
    my @running = $pid ? PVE::Storage::Custom::Torus::Qemu::growable_disk($pid, $volume) : ();
    torusctl(qw(volume resize --exact-size), $volume, checked("${bytes}B"));
    PVE::Storage::Custom::Torus::Qemu::grow(@running, $bytes) if @running;
    PVE::Storage::Custom::Torus::Kernel::await_size($volume, $bytes);
    return;
}

sub volume_has_feature($class, $config, $feature, $storage, $name, $snapshot = undef, @) {
    my @features =
        $snapshot ? qw(copy snapshot)
        : ($class->parse_volname($name))[5] ? qw(copy sparseinit clone)
        : qw(copy sparseinit snapshot template rename);
    return any { $_ eq $feature } @features;
}

# ---- Snapshots and templates

sub volume_qemu_snapshot_method(@) { return 'storage' }

# Proxmox mounts a container's snapshot without replaying its journal (PVE/LXC.pm of pve-container).
sub volume_snapshot_needs_fsfreeze(@) { return 1 }

# With TORUS_AS_OF, it keeps that time of the history. One process takes the snapshots of all disks of a guest.
sub volume_snapshot($class, $config, $storage, $name, $snapshot, @) {
    state %seconds;
    my ($time) = ($ENV{TORUS_AS_OF} // '') =~ /(.+)/s;
    # A time like '10 minutes ago' must be the same second for each disk.
    my @as_of = defined($time) ? ('--as-of=' . ($seconds{$time} // $time)) : ();
    my $result = torusctl(qw(snapshot create), volume($storage, $name, $snapshot), @as_of);
    $seconds{$time} //= '@' . $result->{as_of_ms} / 1000 if defined($time);
    return;
}

# Proxmox asks this for all disks before it stops the guest and changes the first one.
sub volume_rollback_is_possible($class, $config, $storage, $name, $snapshot, @) {
    die "$storage:$name has no snapshot '$snapshot'\n" if !any { $_ eq $snapshot } snapshots(volume($storage, $name));
    return 1;
}

sub volume_snapshot_rollback($class, $config, $storage, $name, $snapshot, @) {
    $class->unmap_volume($storage, $config, $name);
    torusctl(qw(snapshot restore), volume($storage, $name, $snapshot));
    return;
}

sub volume_snapshot_delete($class, $config, $storage, $name, $snapshot, @) {
    $class->unmap_volume($storage, $config, $name, $snapshot);
    torusctl(qw(snapshot delete --when-unused), volume($storage, $name, $snapshot));
    return;
}

# The snapshot of an earlier attempt may be outdated.
my sub make_template($volume) {
    my @cleanup = (any { $_ eq $TEMPLATE } snapshots($volume)) ? qw(unprotect delete) : ();
    torusctl('snapshot', $_, "$volume\@$TEMPLATE") for @cleanup, qw(create protect);
    return;
}

# The rename is last, so after a failure the disk is still where Proxmox expects it.
sub create_base($class, $storage, $config, $name, @) {
    my ($template, $disk) = split_name($name);
    $disk =~ s/\Avm/base/ or die "$storage:$name is a template already\n";
    my $volume = volume($storage, $name);
    $class->unmap_volume($storage, $config, $name);
    make_template($volume);
    torusctl(qw(volume rename), $volume, volume($storage, $disk));
    return join_name($template, $disk);
}

sub clone_image($class, $config, $storage, $name, $vmid, $snapshot = undef, @) {
    die "only templates can have linked clones\n" if !$class->volume_has_feature($config, 'clone', $storage, $name, $snapshot);
    my $disk = $class->find_free_diskname($storage, $config, $vmid);
    # A template can be resized (resize_vm in qemu-server's API2/Qemu.pm), but its snapshot stays as it was.
    my $template = volume($storage, $name);
    my $bytes = listed(torusctl(qw(volume list), $template), volumes => $template)->{size};
    my @options = ("--size=${bytes}B", '--exact-size', settings($config, 'history'));
    torusctl(qw(volume clone), @options, "$template\@$TEMPLATE", volume($storage, $disk));
    return join_name((split_name($name))[1], $disk);
}

# ---- Streams, for migrations to another storage or cluster (storage_migrate in PVE/Storage.pm)

sub volume_import_formats($class, $config, $storage, $name, $snapshot = undef, $since = undef, $with_snapshots = 0, @) {
    return $with_snapshots || defined($since) ? () : $STREAM;
}

sub volume_export_formats($class, @arguments) { return $class->volume_import_formats(@arguments) }

my sub check_stream($format, $since, $with_snapshots) {
    die "Torus transfers disks only as $STREAM, not as $format\n" if $format ne $STREAM;
    die "Torus transfers disks only whole, and without their snapshots\n" if $with_snapshots || defined($since);
    return;
}

my sub send_snapshot($handle, $snapshot) {
    my $bytes = listed(torusctl(qw(snapshot list), $snapshot), snapshots => $snapshot)->{size};
    PVE::Storage::Plugin::write_common_header($handle, $bytes);
    transfer(output => $handle, qw(volume export), $snapshot, '-');
    return;
}

# TPM state and cloud-init disks are exported while their guest runs (scan_local_volumes in qemu-server's QemuMigrate.pm). So
# this always sends a snapshot. One that a killed export has left is replaced.
sub volume_export($class, $config, $storage, $handle, $name, $format, $snapshot, $since, $with_snapshots, @) {
    check_stream($format, $since, $with_snapshots);
    return send_snapshot($handle, volume($storage, $name, $snapshot)) if defined($snapshot);
    my $temporary = volume($storage, $name, '_export');
    my @delete = (qw(snapshot delete --when-unused --if-exists), $temporary);
    torusctl(@delete);
    torusctl(qw(snapshot create), $temporary);
    my $error = eval { send_snapshot($handle, $temporary); 1 } ? undef : $@;
    torusctl(@delete);
    die $error if $error;    ## no critic (RequireCarping) - it has its line break
    return;
}

# A linked clone arrives with all its data, so it has no template here.
sub volume_import($class, $config, $storage, $handle, $name, $format, $snapshot, $since, $with_snapshots, $may_rename, @) {
    check_stream($format, $since, $with_snapshots);
    my ($disk, $vmid, $is_template) = ($class->parse_volname($name))[1, 2, 5];
    if (any { $_->{volid} =~ m{[:/]\Q$disk\E\z} } $class->list_images($storage, $config, $vmid)->@*) {
        die "$storage:$disk exists already\n" if !$may_rename;
        $disk = $class->find_free_diskname($storage, $config, $vmid);
        $disk =~ s/\Avm/base/ if $is_template;
    }
    my ($volume, $bytes) = (volume($storage, $disk), PVE::Storage::Plugin::read_common_header($handle));
    my @import = (qw(volume import --format=raw --exact-size --length), checked("${bytes}B"));
    transfer(input => $handle, @import, settings($config, qw(class history home replication)), '-', $volume);
    make_template($volume) if $is_template;
    return "$storage:$disk";
}

# ---- Access

sub path($class, $config, $name, $storage, $snapshot = undef, @) {
    my $address = 'nbd+unix:///' . volume($storage, $name, $snapshot) . "?socket=$SOCKET";
    return wantarray ? ($address, ($class->parse_volname($name))[2, 0]) : $address;
}

sub qemu_blockdev_options($class, $config, $storage, $name, $machine = undef, $options = undef, @) {
    my $source = volume($storage, $name, $options->{'snapshot-name'});
    # A backup reads the TPM state through QEMU while swtpm has it attached (VZDump/QemuServer.pm of qemu-server).
    my $attached = PVE::Storage::Custom::Torus::Kernel::disk($source);
    return { driver => 'host_device', filename => $attached->{device} } if $attached;
    return { driver => 'nbd', export => $source, server => { path => $SOCKET, type => 'unix' }, 'reconnect-delay' => 300 };
}

# Every start of a guest passes here, also those by pve-ha-lrm, which would soon give up on it (vm_start_nolock in qemu-server's
# QemuServer.pm, vm_start in pve-container's LXC.pm). The disks of one call share $cache, and with it the deadline.
sub activate_volume($class, $storage, $config, $name, $snapshot = undef, $cache = undef, @) {
    my $volume = volume($storage, $name);
    my ($end, $said) = ($cache->{'torus-deadline'} //= time + $START_SECONDS, '');
    while (1) {
        my ($list, $failure) = attempt({ seconds => 15 }, qw(volume list), $volume);
        my $info = $list && listed($list, volumes => $volume);
        last if $info && $info->{state} ne 'unavailable';
        my $reason = $failure ? $failure->{error} : "volume $volume is unavailable: $info->{state_reason}";
        die "$reason\n" if $failure && (time >= $end || $failure->{code} !~ /\A(?:unavailable|timed-out)\z/);
        print {*STDERR} "waiting for Torus: $reason\n" if $reason ne $said;
        # The guest may not need the part that is unavailable.
        last if time >= $end;
        $said = $reason;
        sleep(1);
    }
    return 1;
}

# Proxmox leaves a snapshot mapped after it has copied it (copy_volume in pve-container's LXC.pm). Once the container has left this
# host, the name may pass to a new snapshot, and the device here would still show the old one.
sub deactivate_volume($class, $storage, $config, $name, $snapshot = undef, @) {
    PVE::Storage::Custom::Torus::Kernel::detach_idle_snapshots(volume($storage, $name)) if !$snapshot;
    return $class->unmap_volume($storage, $config, $name, $snapshot);
}

# A virtual machine maps only its TPM state, and does so on both hosts of a migration (start_swtpm in qemu-server's
# QemuServer.pm). Its size says nothing: other storages round it up, and a restore keeps that. The file system of a container
# must never be shared.
sub map_volume($class, $storage, $config, $name, $snapshot = undef, @) {
    my $guest = PVE::Cluster::get_vmlist()->{ids}{ ($class->parse_volname($name))[2] };
    my $is_tpm = $guest && $guest->{type} eq 'qemu' && !$snapshot;
    return PVE::Storage::Custom::Torus::Kernel::attach(volume($storage, $name, $snapshot), $is_tpm);
}

sub unmap_volume($class, $storage, $config, $name, $snapshot = undef, @) {
    PVE::Storage::Custom::Torus::Kernel::detach(volume($storage, $name, $snapshot));
    return 1;
}

1;
