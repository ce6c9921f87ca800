/* ---- Files in the user's state directory ---- */

static void make_parent_directories(char *path) {
    for (char *at = path; (at = strchr(at + 1, *SLASH)); *at = *SLASH) {
        *at = 0;
        make_directory(path);
    }
}

/* Return whether no other user can have written a file. On Windows, the profile's permissions
   ensure that. */
static int is_own_state_file(const char *path) {
#if defined _WIN32
    return path_exists(path);
#else
    struct stat about;
    return *path == '/' && !lstat(path, &about) && about.st_uid == geteuid() &&
           !(about.st_mode & 022);
#endif
}

static int replace_state_file(const char *path, const char *text) {
    char temporary[PATH_SIZE];
    uint32_t unique;
    if (!random_bytes((unsigned char *)&unique, sizeof unique) ||
        snprintf(temporary, PATH_SIZE, "%s.%08" PRIx32, path, unique) >= PATH_SIZE)
        return 0;
    make_parent_directories(temporary);
    return replace_public_file(path, temporary, text);
}
