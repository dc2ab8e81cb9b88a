#!/usr/bin/perl -T
# `status` while the cluster fails. The arguments are the processes of its three daemons, which this test ends.

use v5.36;

use Test::More;

use Harness qw(plugin refused retry timed trusted);

my @daemons = map { trusted($_) } @ARGV;
sub fails($how) { return timed("status $how", sub { refused(qr/torusctl status/, status => 'pve', {}) }) }

kill(STOP => $daemons[0]);
retry(60, sub { timed('status while one host hangs', sub { plugin->status('pve', {}) }) });
kill(STOP => $daemons[1]);
retry(30, sub { die "status works without a majority\n" if eval { plugin->status('pve', {}) } });
fails('without a majority');
kill(STOP => @daemons);
fails('while all hosts hang');
kill(KILL => @daemons);
fails('without daemons');

unlink('/run/torus-vm.sock');
refused(qr/systemctl enable/, activate_storage => 'pve', {});

done_testing;
