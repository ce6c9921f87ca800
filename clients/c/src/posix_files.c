/* ---- Linux and macOS: files and clocks for offline seats and local licenses ---- */

#include <dirent.h>
#include <sys/file.h>
#include <sys/stat.h>
#if defined __APPLE__
#include <sys/sysctl.h>
#endif

#define SLASH "/"
#define PATH_SEPARATOR ":"

/* Append the user's directory that an XDG variable names, or its default below the home directory.
   macOS has one directory for all purposes. Returns 0 if the user has no home directory. */
static int add_user_directory(struct text *text, const char *variable, const char *usual) {
#if defined __APPLE__
    (void)variable, usual = "/Library/Application Support";
#else
    const char *value = getenv(variable); /* the XDG specification ignores a relative path */
    if (value && *value == '/') return add(text, value), 1;
#endif
    return add_variable(text, "HOME") || add_passwd_field(text, 1) ? add(text, usual), 1 : 0;
}

/* Append the path of `name` in the directory for this user's state, if there is one. */
static void add_state_path(struct text *text, const char *name) {
    if (add_user_directory(text, "XDG_STATE_HOME", "/.local/state"))
        add(text, "/licraft/"), add(text, name);
}

/* Append the user's or the machine's directory for license files, if there is one. */
static void add_license_directory(struct text *text, int is_machine_wide) {
#if defined __APPLE__
    if (is_machine_wide) add(text, "/Library/Application Support");
#else
    if (is_machine_wide) add(text, "/etc");
#endif
    if (is_machine_wide || add_user_directory(text, "XDG_CONFIG_HOME", "/.config"))
        add(text, "/licraft/licenses");
}

/* Append the start of the path of a machine-wide trial record, which no variable may redirect. */
static void add_machine_trial_prefix(struct text *text) {
#if defined __APPLE__
    add(text, "/Users/Shared/.licraft-trial-");
#else
    add(text, "/var/tmp/.licraft-trial-");
#endif
}

static int path_exists(const char *path) {
    return !access(path, F_OK);
}

/* Append the names of a directory's entries, each NUL-terminated. */
static void list_directory(const char *path, struct text *names) {
    DIR *directory = opendir(path);
    for (struct dirent *entry; directory && (entry = readdir(directory));)
        add_bytes(names, entry->d_name, strlen(entry->d_name) + 1);
    if (directory) closedir(directory);
}

/* Append the rest of an open file. Returns 0 if that fails, or if it has `limit` bytes or more. */
static int read_to_end(int file, size_t limit, struct text *into) {
    char chunk[4096];
    ssize_t size = -1;
    add(into, "");
    while (file >= 0 && into->size < limit && (size = read(file, chunk, sizeof chunk)) > 0 &&
           !into->failed)
        add_bytes(into, chunk, (size_t)size);
    return !size && !into->failed;
}

/* Append the contents of a file. Returns 0 if it is unreadable or too large. */
static int read_file(const char *path, struct text *into) {
    int file = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    int good = read_to_end(file, MAX_RESPONSE, into);
    if (file >= 0) close(file);
    return good;
}

/* Return whether a file belongs to this user or to root. */
static int is_trusted_file(const char *path) {
    struct stat about;
    return !lstat(path, &about) && (about.st_uid == 0 || about.st_uid == geteuid());
}

/* Append the contents of a regular file of at most `limit` bytes. This never blocks on a FIFO. */
static enum read_result read_regular_file(const char *path, size_t limit, int follows_links,
                                          struct text *into) {
    struct stat about;
    int file =
        open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY | (follows_links ? 0 : O_NOFOLLOW));
    if (file < 0) return errno == ENOENT ? NO_FILE : errno == EACCES ? NO_ACCESS : READ_FAILED;
    enum read_result result = fstat(file, &about)                  ? READ_FAILED
                              : S_ISDIR(about.st_mode)             ? A_DIRECTORY
                              : !S_ISREG(about.st_mode)            ? NOT_REGULAR
                              : about.st_size > (off_t)limit       ? TOO_LARGE
                              : read_to_end(file, limit + 1, into) ? WAS_READ
                                                                   : READ_FAILED;
    close(file);
    return result;
}

/* Like `read_regular_file`, for a file in the machine's license directory. If another user may have
   planted it, this fails and sets `why`. Here, only root can write to that directory. */
static enum read_result read_machine_file(const char *path, size_t limit, struct text *into,
                                          enum distrust *why) {
    (void)why;
    return read_regular_file(path, limit, 1, into);
}

/* Replace a file that all users can read, by way of the new file `temporary`. There is no fsync,
   which would make checkouts slow. */
static int replace_public_file(const char *path, const char *temporary, const char *text) {
    int file = open(temporary, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0644);
    if (file < 0) return 0;
    fchmod(file, 0644); /* whatever the umask */
    int good = write(file, text, strlen(text)) == (ssize_t)strlen(text);
    good = !close(file) && good && !rename(temporary, path);
    if (!good) unlink(temporary);
    return good;
}

/* Write and fsync a file that only its owner can read. */
static int write_file(const char *path, const char *bytes, size_t size) {
    int file = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NONBLOCK, 0600);
    int good = file >= 0 && write(file, bytes, size) == (ssize_t)size && !fsync(file);
    return file >= 0 && !close(file) && good;
}

/* Create a file that only its owner can read, unless it exists. */
static void create_empty_file(const char *path) {
    int file = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (file >= 0) close(file);
}

static void make_directory(const char *path) {
    mkdir(path, 0700);
}

/* Rename a file, and sync its directory, so that a power failure cannot bring back seats that were
   returned. Some file systems cannot sync a directory, so that step may fail. */
static int move_file(const char *from, const char *to) {
    char parent[PATH_SIZE];
    const char *slash = strrchr(to, '/');
    if (rename(from, to)) return 0;
    snprintf(parent, sizeof parent, "%.*s.", slash ? (int)(slash + 1 - to) : 0, to);
    int directory = open(parent, O_RDONLY | O_CLOEXEC);
    if (directory >= 0) fsync(directory), close(directory);
    return 1;
}

static void remove_file(const char *path) {
    unlink(path);
}

/* Get a file's inode number (`place`) and its change time in nanoseconds (`came`), which
   distinguish it from a copy. Returns 0 if the file does not exist. */
static int file_identity(const char *path, uint64_t *place, uint64_t *came) {
    struct stat file;
    if (stat(path, &file)) return 0;
#if defined __APPLE__
    struct timespec changed = file.st_ctimespec;
#else
    struct timespec changed = file.st_ctim;
#endif
    *place = (uint64_t)file.st_ino;
    *came = (uint64_t)changed.tv_sec * 1000000000 + (uint64_t)changed.tv_nsec;
    return 1;
}

/* Lock a file until `unlock_file` or process exit. Returns 1 on success, 0 if the file is already
   locked, or -1 if locking is not possible in this directory. */
static int lock_file(const char *path, enum lock_access mode, intptr_t *into) {
    /* NFS locks only a writable file. A FIFO in its place must not block. */
    int file = open(path, O_WRONLY | O_CREAT | O_CLOEXEC | O_NONBLOCK, 0600);
    if (file < 0 && mode == MAY_BE_READ_ONLY) file = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (file < 0) return -1;
    if (!flock(file, LOCK_EX | LOCK_NB)) return *into = file, 1;
    int taken = errno == EWOULDBLOCK || errno == EACCES || errno == EDEADLK;
    close(file);
    return taken ? 0 : -1;
}

/* Overwrite the start of a file that `lock_file` has opened. */
static int write_locked_file(intptr_t file, const char *bytes, size_t size) {
    return pwrite((int)file, bytes, size, 0) == (ssize_t)size;
}

static void unlock_file(intptr_t file) {
    flock((int)file, LOCK_UN); /* a child process may have inherited the descriptor */
    close((int)file);
}

static double wall_s(void) {
    struct timespec now = {0, 0};
    clock_gettime(CLOCK_REALTIME, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* Return the monotonic clock that all processes on this machine share. */
static double uptime_s(void) {
    return (double)uptime_ns() / 1e9;
}

/* Read what identifies this boot where Linux's boot ID is missing, or "". See `read_boot_session`
   in licraft/util/portable/uptime.py. */
static void read_boot_session(char *into) {
#if defined __APPLE__
    size_t size = BOOT_ID_SIZE - 1;
    memset(into, 0, BOOT_ID_SIZE);
    if (sysctlbyname("kern.bootsessionuuid", into, &size, NULL, 0)) *into = 0;
#else
    const int get_seals = 1034; /* F_GET_SEALS, which fails for a file that is on a disk */
    char path[48], token[NONCE_SIZE];
    unsigned char bytes[NONCE_SIZE / 2];
    struct stat about;
    snprintf(path, sizeof path, "/dev/shm/licraft-boot-%lu", (unsigned long)geteuid());
    int file = open(path, O_RDWR | O_CREAT | O_NOFOLLOW | O_APPEND | O_NONBLOCK | O_CLOEXEC, 0600);
    int good = file >= 0 && fcntl(file, get_seals) >= 0 && !fstat(file, &about) &&
               about.st_uid == geteuid();
    if (good && !about.st_size && random_bytes(bytes, sizeof bytes)) {
        to_hex(bytes, sizeof bytes, token);
        good = write(file, token, NONCE_SIZE - 1) > 0;
    }
    good = good && pread(file, into, NONCE_SIZE - 1, 0) == NONCE_SIZE - 1;
    into[good ? NONCE_SIZE - 1 : 0] = 0;
    if (file >= 0) close(file);
#endif
}
