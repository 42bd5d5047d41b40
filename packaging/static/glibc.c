// Adapts the two parts of glibc that rely on dynamic linking.
#include <nss.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/random.h>

#if !__GLIBC_PREREQ(2, 34)
#error "a static binary needs glibc 2.34 or later to look up host names"
#endif

// A static glibc still loads the NSS modules that /etc/nsswitch.conf names, and may crash in those
// of another glibc version. So use only the built-in sources, as musl does.
__attribute__((constructor)) static void use_builtin_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
}

// Crates look up optional functions with dlsym, which finds none in a static binary. rustix would
// then read clocks without the vDSO, and getrandom would need /dev/urandom.
void *__wrap_dlsym(void *library, const char *name) {
    (void)library;
    if (strcmp(name, "getauxval") == 0) return (void *)getauxval;
    if (strcmp(name, "getrandom") == 0) return (void *)getrandom;
    return NULL;
}
