/* ---- Linux and macOS: the files and clocks of offline seats ---- */

#include <dirent.h>
#include <sys/file.h>
#include <sys/stat.h>

/* Add the usual folder of this user's offline seats, if there is one. */
static void add_folder(struct text *text) {
#if defined __APPLE__
    const char *below = "/Library/Application Support/licraft/offline";
#else
    const char *below = "/.local/state/licraft/offline";
    if (add_variable(text, "XDG_STATE_HOME")) {
        add(text, "/licraft/offline");
        return;
    }
#endif
    if (add_variable(text, "HOME") || add_of_account(text, 1)) add(text, below);
}

/* Add the names in a folder, each with its zero. */
static void list_folder(const char *path, struct text *names) {
    DIR *folder = opendir(path);
    for (struct dirent *entry; folder && (entry = readdir(folder));)
        add_bytes(names, entry->d_name, strlen(entry->d_name) + 1);
    if (folder) closedir(folder);
}

/* Add the content of a file. Returns 0 if it cannot be read, or is too long. */
static int read_file(const char *path, struct text *into) {
    char chunk[4096];
    int file = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    ssize_t size = -1;
    add(into, "");
    while (file >= 0 && into->size < MAX_ANSWER && (size = read(file, chunk, sizeof chunk)) > 0 &&
           !into->failed)
        add_bytes(into, chunk, (size_t)size);
    if (file >= 0) close(file);
    return !size && !into->failed;
}

/* Write a file to the disk, which its user alone can read. */
static int write_file(const char *path, const char *bytes, size_t size) {
    int file = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    int good = file >= 0 && write(file, bytes, size) == (ssize_t)size && !fsync(file);
    return file >= 0 && !close(file) && good;
}

static int move_file(const char *from, const char *to) {
    return !rename(from, to);
}

static void remove_file(const char *path) {
    unlink(path);
}

/* Where a file is on the disk, and when it came there, in nanoseconds: a copy has others. Returns 0
   if there is none. */
static int place_of_file(const char *path, uint64_t *place, uint64_t *came) {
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

/* Lock a file until `unlock_file` or the program's end: 1, 0 if another one has it, -1 if the
   folder cannot tell. */
static int lock_file(const char *path, intptr_t *into) {
    int file = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    if (file < 0) return -1;
    if (!flock(file, LOCK_EX | LOCK_NB)) return *into = file, 1;
    int taken = errno == EWOULDBLOCK || errno == EACCES || errno == EDEADLK;
    close(file);
    return taken ? 0 : -1;
}

static void unlock_file(intptr_t file) {
    flock((int)file, LOCK_UN); /* a child process may have a share in the lock */
    close((int)file);
}

static double wall_s(void) {
    struct timespec now = {0, 0};
    clock_gettime(CLOCK_REALTIME, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

/* The steady clock as all programs of this machine read it. */
static double uptime_s(void) {
    return (double)uptime_ns() / 1e9;
}

#define UPTIMES_DIFFER_S 0.0
