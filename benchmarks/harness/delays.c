/* Preloaded into servers by delays.py, which explains it. */
#include <arpa/inet.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Whether a file is in the directory to which the symbolic link "stalled" points. */
static int is_stalled(int descriptor) {
    char directory[PATH_MAX], name[32], file[PATH_MAX];
    ssize_t length = readlink(DIRECTORY "/stalled", directory, sizeof directory);
    if (length < 0) return 0;
    snprintf(name, sizeof name, "/proc/self/fd/%d", descriptor);
    return readlink(name, file, sizeof file) >= length && memcmp(file, directory, length) == 0;
}

int fsync(int descriptor) {
    do usleep(SYNC_US);
    while (is_stalled(descriptor));
    return 0;
}

int fdatasync(int descriptor) { return fsync(descriptor); }

/* If a port has a proxy, the symbolic link "proxy-PORT" holds the port of that proxy. */
int connect(int descriptor, const struct sockaddr *address, socklen_t size) {
    struct sockaddr_in detour;
    char name[PATH_MAX], port[8] = {0};
    if (address->sa_family == AF_INET && size >= sizeof detour) {
        memcpy(&detour, address, sizeof detour);
        snprintf(name, sizeof name, "%s/proxy-%d", DIRECTORY, ntohs(detour.sin_port));
        if (readlink(name, port, sizeof port - 1) > 0) detour.sin_port = htons(atoi(port));
        return syscall(SYS_connect, descriptor, &detour, sizeof detour);
    }
    return syscall(SYS_connect, descriptor, address, size);
}
