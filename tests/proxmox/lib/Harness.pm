package Harness;

# What all tests of the plugin share. They run in taint mode, as Proxmox's daemons do.

use v5.36;

use Exporter qw(import);
use Test::More;
use Time::HiRes qw(time);

use PVE::Storage::Custom::Torus::Command qw(read_file retry run torusctl);
use PVE::Storage::Custom::TorusPlugin;

our @EXPORT_OK = qw(io listed plugin read_file refused retry run timed torusctl trusted);

sub trusted($text) { return ($text =~ /(.*)/s)[0] }

$ENV{PATH} = trusted($ENV{PATH});    ## no critic (RequireLocalizedPunctuationVars) - for the whole test
$SIG{__WARN__} = sub($warning) { fail("warning: $warning") };    ## no critic (RequireLocalizedPunctuationVars) - likewise

sub plugin() { return 'PVE::Storage::Custom::TorusPlugin' }

sub listed(@filter) { return [map { $_->{volid} } plugin->list_images('pve', {}, @filter)->@*] }

sub refused($message, $method, @arguments) {
    return like(eval { plugin->$method(@arguments); 'no error' } // $@, $message, "$method refuses: $message");
}

# Runs a command of qemu-io on a disk of the storage "pve".
sub io($command, $disk, $snapshot = undef) {
    my $path = plugin->path({}, $disk, 'pve', $snapshot);
    return ok(run(qw(qemu-io -f raw), $snapshot ? '-r' : (), '-c', $command, $path), "$command: $path");
}

sub timed($what, $action) {
    my $start = time;
    $action->();
    diag(sprintf('%s: %.2f s', $what, time - $start));
    return cmp_ok(time - $start, '<', 10, $what);
}

1;
