package PVE::Storage::Custom::Torus::Command;

# Runs programs with a time limit, and without a shell. Proxmox's daemons run in taint mode (perlsec).

use v5.36;

use Exporter qw(import);
use File::Temp qw(tempfile);
use IPC::Open3 qw(open3);
use JSON::XS qw(decode_json);
use Time::HiRes qw(sleep time);

our @EXPORT_OK = qw(change read_file retry run torusctl torusctl_within);

# Proxmox aborts what holds the lock of a storage for a minute.
my $LIMIT_SECONDS = 40;
# A server closes a volume shortly after QEMU has ended. The session of a dead host lasts for 5 s.
my $IN_USE_SECONDS = 10;
my $TIMED_OUT = 124;    # timeout(1)

sub read_all($handle) {
    local $/ = undef;
    return readline($handle) // '';
}

sub read_file($path) {
    open(my $file, '<', $path) or die "cannot read $path: $!\n";
    my $text = read_all($file);
    close($file);
    return $text;
}

# Repeats the action until it does not die.
sub retry($seconds, $action) {
    my $end = time + $seconds;
    while (!eval { $action->(); 1 }) {
        chomp(my $error = $@);
        die "$error\n" if time > $end;
        sleep(0.1);
    }
    return;
}

# Returns the output, and after a failure also the error.
sub capture($seconds, @command) {
    # The plugin uses the same cluster and credentials as the services.
    local %ENV = (%ENV, read_file('/etc/default/torus') =~ /^ \h* (TORUS_\w+) \h*=\h* ["']? (.*?) ["']? \h* $/gmx);
    my $errors = tempfile();
    my $pid = open3(my $input, my $output, '>&' . fileno($errors), 'timeout', '--kill-after=0.5', $seconds, @command);
    close($input);
    my ($text) = read_all($output) =~ /(.*)/s;
    waitpid($pid, 0);
    return $text if $? == 0;
    return ($text, "no answer within $seconds s") if $? >> 8 == $TIMED_OUT;
    seek($errors, 0, 0);
    return ($text, read_all($errors) =~ s/\s+\z//r || "ended with wait status $?");
}

sub run(@command) {
    my ($text, $error) = capture($LIMIT_SECONDS, @command);
    die "@command: $error\n" if $error;
    return $text;
}

sub torusctl_within($seconds, @arguments) {
    my ($end, $failure) = (time + $IN_USE_SECONDS);
    while (1) {
        my ($text, $error) = capture($seconds, 'torusctl', '--json', @arguments);
        return decode_json($text) if !$error;
        $failure = $error =~ /^(\{.*\})\z/m ? decode_json($1) : { code => 'failed', error => $error };
        last if $failure->{code} ne 'in-use' || time > $end;
        sleep(0.2);
    }
    die "torusctl @arguments: $failure->{error}\n";
}

sub torusctl(@arguments) {
    return torusctl_within($LIMIT_SECONDS, @arguments);
}

# For a change of a volume. Its warnings go to the log of Proxmox's task.
sub change(@arguments) {
    my $details = torusctl(@arguments)->{warning_details} // [];
    warn "torusctl @arguments: $_->{text}\n" for grep { $_->{severity} ne 'notice' } @$details;
    return;
}

1;
