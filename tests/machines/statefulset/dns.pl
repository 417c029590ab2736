#!/usr/bin/perl
# dns.pl ADDRESS DIRECTORY: stands in for CoreDNS. It answers queries for IPv4 addresses from files in the format of /etc/hosts.
use strict;
use IO::Socket::INET;

my ($listen, $directory) = @ARGV;
my $socket = IO::Socket::INET->new(LocalAddr => "$listen:53", Proto => 'udp') or die $!;
while (my $client = $socket->recv(my $query, 512)) {
    my ($id, $labels, $type) = unpack 'n x10 Z* n', $query;
    my $name = lc join '.', unpack '(C/a)*', $labels;
    my @addresses;
    for my $path (glob "$directory/*") {
        open my $file, '<', $path or next;
        while (<$file>) {
            my ($address, @names) = split;
            push @addresses, $address if grep { $_ eq $name } @names;
        }
    }
    my $flags = @addresses ? 0x8580 : 0x8583;    # no error, or no such name
    my @records = $type == 1 ? map { pack 'n3 N n/a', 0xc00c, 1, 1, 0, inet_aton($_) } @addresses : ();
    my $head = pack 'n6 Z* n2', $id, $flags, 1, scalar @records, 0, 0, $labels, $type, 1;
    $socket->send(join('', $head, @records), 0, $client);
}
