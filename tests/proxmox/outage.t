#!/usr/bin/perl -T
# `status` and the start of a guest while the cluster fails. The arguments are the processes of its three daemons, which this
# test ends.

use v5.36;

use Test::More;

use Harness qw(plugin refused retry timed trusted);

my @daemons = map { trusted($_) } @ARGV;
sub fails($how) { return timed("status $how", sub { refused(qr/torusctl space/, status => 'pve', {}) }) }

my $disk = plugin->alloc_image('pve', {}, 300, 'raw', undef, 4096);
kill(STOP => $daemons[0]);
retry(60, sub { timed('status when the leader begins to hang', sub { plugin->status('pve', {}) }) });
timed('status while one host hangs', sub { plugin->status('pve', {}) });
kill(STOP => $daemons[1]);
retry(30, sub { die "status works without a majority\n" if eval { plugin->status('pve', {}) } });
fails('without a majority');

# The hosts come back only when the guest has said that it waits for them.
my $activate = 'open(STDERR, ">&", STDOUT); print Harness::plugin->activate_volume("pve", {}, shift, undef, {})';
open(my $guest, '-|', qw(perl -MHarness -e), $activate, $disk) or die "perl: $!\n";
like(scalar readline($guest), qr/\Awaiting for Torus: /);
kill(CONT => @daemons);
like((readline($guest))[-1], qr/\A1\z/);
ok(close($guest));

kill(STOP => @daemons);
fails('while all hosts hang');
kill(KILL => @daemons);
fails('without daemons');
refused(qr/no daemon answers/, activate_volume => 'pve', {}, $disk, undef, { 'torus-deadline' => time + 2 });

unlink('/run/torus-vm.sock');
refused(qr/systemctl enable/, activate_storage => 'pve', {});

done_testing;
