// Preloaded into the tests' nodes: a private hosts file, and an fdatasync that can hang.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

// Resolves names only from $TEST_HOSTS, whose lines are "IP NAME".
int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    FILE *hosts = fopen(getenv("TEST_HOSTS"), "r");
    if (!hosts) return EAI_NONAME;
    char ip[64], host[64];
    int found = 0;
    while (!found && fscanf(hosts, "%63s %63s", ip, host) == 2) found = strcmp(host, name) == 0;
    fclose(hosts);
    return found ? real(ip, service, hints, result) : EAI_NONAME;
}

// Hangs while the file $TEST_STALL exists.
int fdatasync(int fd) {
    __typeof__(fdatasync) *real = dlsym(RTLD_NEXT, "fdatasync");
    const char *stall = getenv("TEST_STALL");
    while (stall && access(stall, F_OK) == 0) usleep(50000);
    return real(fd);
}
