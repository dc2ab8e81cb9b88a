package PVE::QemuServer::Monitor;

# Stands in for Proxmox's client of QEMU and of the guest agent. Like that, it dies of QEMU's errors and returns the agent's.

use v5.36;

use IO::Socket::UNIX;
use JSON::XS qw(decode_json encode_json);

sub exchange($socket, $command, %arguments) {
    say {$socket} encode_json({ execute => $command, arguments => \%arguments });
    while (my $line = readline($socket)) {
        my $message = decode_json($line);
        return $message if exists($message->{return}) || $message->{error};
    }
    die "no answer to $command\n";
}

sub mon_cmd($vmid, $command, %arguments) {
    delete $arguments{timeout};
    my $peer = $command =~ /\Aguest-/ ? 'agent' : 'monitor';
    my $socket = IO::Socket::UNIX->new("/tmp/$vmid.$peer") or die "VM $vmid does not run\n";
    exchange($socket, 'qmp_capabilities') if $peer eq 'monitor';
    my $answer = exchange($socket, $command, %arguments);
    return $answer->{return} if !$answer->{error};
    return $answer if $peer eq 'agent';
    die "$command: $answer->{error}{desc}\n";
}

1;
