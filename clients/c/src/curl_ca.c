/* ---- Passing the CA certificates of a connection file to libcurl ---- */

#if defined __linux__
#include <sys/syscall.h>
#endif

#define CAINFO_BLOB ((CURLoption)40309) /* since 7.77, and not with every TLS library */

static int has_content(const char *path, const char *expected) {
    struct text found = {0};
    int is_same = read_regular_file(path, strlen(expected), 1, &found) == WAS_READ &&
                  !strcmp(found.data, expected);
    free(found.data);
    return is_same;
}

/* Copy the certificates to an anonymous file, which needs no writable directory. */
static int copy_ca_to_memory_file(struct route *route) {
#if defined SYS_memfd_create
    int file = (int)syscall(SYS_memfd_create, "licraft-ca", 1 /* MFD_CLOEXEC */);
    if (file < 0) return 0;
    snprintf(route->ca_copy, PATH_SIZE, "/proc/self/fd/%d", file);
    if (write(file, route->ca_pem, strlen(route->ca_pem)) > 0 &&
        has_content(route->ca_copy, route->ca_pem) && (route->ca_stream = fdopen(file, "r")))
        return 1;
    close(file);
#endif
    return *route->ca_copy = 0;
}

/* Make `route->ca_copy` the path of a file with the certificates. The caller holds the lock. */
static int copy_ca_to_file(struct route *route) {
    char *path = route->ca_copy;
    if (route->ca_stream || (!*path && copy_ca_to_memory_file(route))) return 1;
    if (!route->list_path || snprintf(path, PATH_SIZE, "%s-%08" PRIx32 ".crt", route->list_path,
                                      crc32_of(route->ca_pem, strlen(route->ca_pem))) >= PATH_SIZE)
        return 0;
    return (is_own_state_file(path) && has_content(path, route->ca_pem)) ||
           replace_state_file(path, route->ca_pem);
}

/* Returns 0 if libcurl needs a file, and none can be written. */
static int set_route_ca(CURL *easy, struct route *route) {
    struct {
        void *data;
        size_t size;
        unsigned flags;
    } blob = {route->ca_pem, strlen(route->ca_pem), 0};
    if (curl_easy_setopt(easy, CAINFO_BLOB, &blob) == CURLE_OK) return 1;
    lock();
    int good = copy_ca_to_file(route) && !curl_easy_setopt(easy, CURLOPT_CAINFO, route->ca_copy);
    unlock();
    return good;
}
