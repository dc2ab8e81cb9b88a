package PVE::Storage::Custom::Torus::Command;

# Runs programs without a shell. Proxmox's daemons run in taint mode (perlsec).

use v5.36;

use Exporter qw(import);
use File::Temp qw(tempfile);
use IPC::Open3 qw(open3);
use JSON::XS qw(decode_json);
use POSIX qw(dup);
use Time::HiRes qw(sleep time);

our @EXPORT_OK = qw(attempt read_file retry run torusctl torusctl_within transfer);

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

# Returns the output, and after a failure also the error. $how has the limit in "seconds", or a handle as "input" or "output".
sub capture($how, @command) {
    # The plugin uses the same cluster and credentials as the services.
    local %ENV = (%ENV, read_file('/etc/default/torus') =~ /^ \h* (TORUS_\w+) \h*=\h* ["']? (.*?) ["']? \h* $/gmx);
    my $errors = tempfile();
    # open3 closes the descriptor of the input.
    my $input = $how->{input} && '<&' . dup(fileno($how->{input}));
    my $output = $how->{output} && '>&' . fileno($how->{output});
    my @limit = $how->{seconds} ? ('timeout', '--kill-after=0.5', $how->{seconds}) : ();
    my $pid = open3($input, $output, '>&' . fileno($errors), @limit, @command);
    close($input) if !$how->{input};
    my ($text) = ($how->{output} ? '' : read_all($output)) =~ /(.*)/s;
    waitpid($pid, 0);
    return $text if $? == 0;
    return ($text, { code => 'timed-out', error => "no answer within $how->{seconds} s" }) if @limit && $? >> 8 == $TIMED_OUT;
    seek($errors, 0, 0);
    my $error = read_all($errors) =~ s/\s+\z//r || "ended with wait status $?";
    return ($text, $error =~ /^(\{.*\})\z/m ? decode_json($1) : { code => 'failed', error => $error });
}

sub run(@command) {
    my ($text, $failure) = capture({ seconds => $LIMIT_SECONDS }, @command);
    die "@command: $failure->{error}\n" if $failure;
    return $text;
}

# Returns the result of torusctl, or nothing and the failure with its code (docs/reference/errors.md).
sub attempt($how, @arguments) {
    my ($text, $failure) = capture($how, 'torusctl', '--json', @arguments);
    return (undef, { %$failure, error => "torusctl @arguments: $failure->{error}" }) if $failure;
    my $result = decode_json($text || '{}');
    # They go to the log of Proxmox's task.
    my @warnings = grep { $_->{severity} ne 'notice' } @{ $result->{warning_details} // [] };
    warn "torusctl @arguments: $_->{text}\n" for @warnings;
    return $result;
}

sub torusctl_within($seconds, @arguments) {
    my ($end, $result, $failure) = (time + $IN_USE_SECONDS);
    while (1) {
        ($result, $failure) = attempt({ seconds => $seconds }, @arguments);
        last if $result || $failure->{code} ne 'in-use' || time > $end;
        sleep(0.2);
    }
    return $result // die "$failure->{error}\n";
}

sub torusctl(@arguments) {
    return torusctl_within($LIMIT_SECONDS, @arguments);
}

# For an import or an export, which takes as long as it takes, and cannot be repeated.
sub transfer($direction, $handle, @arguments) {
    my ($result, $failure) = attempt({ $direction => $handle }, @arguments);
    return $result // die "$failure->{error}\n";
}

1;
