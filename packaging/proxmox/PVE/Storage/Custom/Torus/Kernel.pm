package PVE::Storage::Custom::Torus::Kernel;

# Volumes as disks of the kernel, for containers and TPM state. Each has a service, so it outlives the task that has asked for
# it, and continues after a crash or an upgrade.

use v5.36;

use PVE::Storage::Custom::Torus::Command qw(read_file retry run);

# The device and its size, if the volume or snapshot is attached. Most calls of the plugin ask this, so it starts no program.
sub disk($source) {
    for my $name (map { /(nbd\d+)/ } glob('/sys/block/nbd*/backend')) {
        # Another disk may have been detached just now.
        next if (eval { read_file("/sys/block/$name/backend") } // '') ne "torus/$source\n";
        return { device => "/dev/$name", size => 512 * read_file("/sys/block/$name/size") };
    }
    return;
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

sub detach($source) {
    return if !disk($source);
    # Unlike stopping the service, this leaves a busy disk working. The mounts of a container go a moment after its end.
    retry(10, sub { run('torusblk', 'detach', $source) });
    stop("$_\@$source.service") for qw(torusblk torusblk-shared);
    return;
}

sub await_size($source, $bytes) {
    return if !disk($source);
    return retry(10, sub { disk($source)->{size} >= $bytes or die "the disk of $source has not grown\n" });
}

1;
