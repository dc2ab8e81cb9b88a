#!/usr/bin/perl -T
# Exports and imports, as in a migration to another storage.

use v5.36;

use File::Temp qw(tempfile);
use IPC::Open2 qw(open2);
use Test::More;

use Harness qw(io listed plugin read_file refused torusctl);

my $MIB = 1 << 20;

sub exported($disk, $snapshot = undef) {
    my ($file, $path) = tempfile(UNLINK => 1);
    plugin->volume_export({}, 'pve', $file, $disk, 'raw+size', $snapshot, undef, 0);
    return read_file($path);
}

# The arguments of volume_import for a stream, which comes from a pipe as it does from ssh.
sub arriving($stream, $disk, $may_rename = 0, $config = {}) {
    my ($file, $path) = tempfile(UNLINK => 1);
    syswrite($file, $stream);
    open(my $pipe, '-|', 'cat', $path) or die "cat: $!\n";    ## no critic (RequireBriefOpen) - the plugin reads it
    return ($config, 'pve', $pipe, $disk, 'raw+size', undef, undef, 0, $may_rename);
}

for my $formats (qw(volume_export_formats volume_import_formats)) {
    is_deeply([plugin->$formats({}, 'pve', 'vm-108-disk-0', 'now', undef, 0)], ['raw+size']);
    is_deeply([plugin->$formats({}, 'pve', 'vm-108-disk-0', undef, @$_)], []) for ['old', 0], [undef, 1];
}
# It begins like a qcow2 file, has a hole, and ends within a page.
my $content = "QFI\xfb" . "\0" x (3 * $MIB - 4) . 'x' x 1536;
my $stream = pack('Q<', length($content)) . $content;
is(plugin->volume_import(arriving($stream, 'vm-108-disk-0', 0, { 'torus-home' => 'follow' })), 'pve:vm-108-disk-0');
is_deeply([torusctl(qw(volume info pve.vm-108-disk-0))->@{qw(size used home)}], [length($content), 8192, 'follow']);
ok(exported('vm-108-disk-0') eq $stream);
refused(qr/exists already/, volume_import => arriving($stream, 'vm-108-disk-0'));
is(plugin->volume_import(arriving($stream, 'base-9-disk-0/vm-108-disk-0', 1)), 'pve:vm-108-disk-1');
refused(qr/bytes instead of/, volume_import => arriving(substr($stream, 0, -1), 'vm-108-disk-2'));
refused(qr/more than/, volume_import => arriving("${stream}x", 'vm-108-disk-2'));
refused(qr/only as raw\+size/, volume_export => {}, 'pve', undef, 'vm-108-disk-0', 'zfs', undef, undef, 0);
torusctl(qw(volume create pve.vm-108-disk-3.importing-0123abcd 1MiB));
is_deeply(listed(108), [qw(pve:vm-108-disk-0 pve:vm-108-disk-1)]);

# A disk is exported while it is open, and after an export that was killed.
plugin->volume_snapshot({}, 'pve', 'vm-108-disk-0', $_) for qw(before _export);
plugin->volume_resize({}, 'pve', 'vm-108-disk-0', 4 * $MIB);
my $user = open2(my $prompt, my $commands, qw(qemu-io -f raw), scalar plugin->path({}, 'vm-108-disk-0', 'pve'));
ok(sysread($prompt, my $letter, 1), 'it has opened the disk');
io('write -P 65 0 1k', 'vm-108-disk-0');
is(substr(exported('vm-108-disk-0'), 0, 10), pack('Q<', 4 * $MIB) . 'AA');
close($commands);
waitpid($user, 0);
ok(exported('vm-108-disk-0', 'before') eq $stream);
refused(qr/no snapshot/, volume_export => {}, 'pve', undef, 'vm-108-disk-0', 'raw+size', 'never', undef, 0);
is_deeply([map { $_->{name} } torusctl(qw(snapshot list pve.vm-108-disk-0))->{snapshots}->@*], ['before']);

is(plugin->volume_import(arriving($stream, 'base-109-disk-0')), 'pve:base-109-disk-0');
io('read -P 120 3M 1536', plugin->clone_image({}, 'pve', 'base-109-disk-0', 110));

done_testing;
