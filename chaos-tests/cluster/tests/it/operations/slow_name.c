/* Preloaded into dagctl: every name is $SLOW_NAME_ADDRESS, and takes $SLOW_NAME_SECONDS to resolve. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **found) {
    int (*real)(const char *, const char *, const struct addrinfo *, struct addrinfo **) =
        dlsym(RTLD_NEXT, "getaddrinfo");
    (void)name;
    sleep((unsigned)atoi(getenv("SLOW_NAME_SECONDS")));
    return real(getenv("SLOW_NAME_ADDRESS"), service, hints, found);
}
