/* Hides changes of the host's network interfaces from a browser, through LD_PRELOAD.
 *
 * Chromium fails its requests with ERR_NETWORK_CHANGED whenever an address appears or disappears,
 * as when a concurrent test creates a bridge. Without a netlink socket, it assumes a stable network.
 */

#define _GNU_SOURCE
#include <errno.h>
#include <linux/netlink.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int socket(int domain, int type, int protocol) {
    if (domain == AF_NETLINK && protocol == NETLINK_ROUTE) {
        errno = EAFNOSUPPORT;
        return -1;
    }
    return (int)syscall(SYS_socket, domain, type, protocol);
}
