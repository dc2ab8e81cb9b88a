package PVE::Storage::Custom::Torus::Kernel;

# Volumes as disks of the kernel, for containers and TPM state. Each has a service, so it outlives the task that has asked for
# it, and continues after a crash or an upgrade.

use v5.36;

use PVE::Storage::Custom::Torus::Command qw(read_file retry run);

# The kernel's names for the attached volumes and snapshots. Most calls of the plugin ask this, so it starts no program.
sub attached() {
    my %names;
    for my $name (map { /(nbd\d+)/ } glob('/sys/block/nbd*/backend')) {
        # Another disk may have been detached just now.
        my ($source) = (eval { read_file("/sys/block/$name/backend") } // '') =~ m{\Atorus/(.+)} or next;
        $names{$source} = $name;
    }
    return \%names;
}

# The device and its size, if the volume or snapshot is attached.
sub disk($source) {
    my $name = attached()->{$source} or return;
    return { device => "/dev/$name", size => 512 * read_file("/sys/block/$name/size") };
}

# While the host shuts down, an ordinary job would wait for the guests' service, which waits for this (order.conf).
sub stop($service) {
    return run(qw(systemctl stop --job-mode=ignore-dependencies), $service);
}

sub attach($source, $is_shared) {
    my $service = ($is_shared ? 'torusblk-shared' : 'torusblk') . "\@$source.service";
    if (!eval { run('systemctl', 'start', $service); 1 }) {
        chomp(my $error = $@);
        # It would keep trying, and take the volume when nobody expects that.
        stop($service);
        die "$error; see 'journalctl -u $service'\n";
    }
    my $disk = disk($source) or die "$service has not attached its volume\n";
    return $disk->{device};
}

sub detach($source, $seconds = 10) {
    return if !disk($source);
    # Unlike stopping the service, this leaves a busy disk working. The mounts of a container go a moment after its end.
    retry($seconds, sub { run('torusblk', 'detach', $source) });
    stop("$_\@$source.service") for qw(torusblk torusblk-shared);
    return;
}

# A backup may still have one of them mounted, and detaches it when it deletes it.
sub detach_idle_snapshots($volume) {
    for my $source (grep { /\A\Q$volume\E\@/ } keys attached()->%*) {
        eval { detach($source, 0); 1 } or print {*STDERR} "$source stays attached: $@";
    }
    return;
}

sub await_size($source, $bytes) {
    return if !disk($source);
    return retry(10, sub { disk($source)->{size} >= $bytes or die "the disk of $source has not grown\n" });
}

1;
