/* The starter: takes a plain batch script from root's step manager to its first line, without a copy of that Python.
 *
 * It decides nothing and explains nothing. `starter.py` gives it words, each ended by a zero byte, as its input, and
 * they are used up in the order of `main`. It tells its manager what a task tells (`task.py`), on file 3. At whatever
 * goes wrong it declines, having done nothing that cannot be done again, and the task is started in Python.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <grp.h>
#include <linux/fs.h>
#include <linux/keyctl.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { MANAGER = 3, FIRST_OF_LIBC = 32 };

static char *next, *end;

/* Stays until the manager has heard it, to whom the end of this process would be the end of the job. */
static _Noreturn void decline(void)
{
    static const char said[] = "{\"declines\": true}";
    char heard[16];
    if (send(MANAGER, said, sizeof said - 1, MSG_NOSIGNAL) > 0)
        while (read(MANAGER, heard, sizeof heard) > 0) {}
    _exit(1);
}

static void must(int holds)
{
    if (!holds)
        decline();
}

static void take_words(void)
{
    struct stat input;
    must(fstat(0, &input) == 0 && input.st_size > 0);
    next = malloc(input.st_size);
    must(next != NULL && pread(0, next, input.st_size, 0) == input.st_size);
    end = next + input.st_size;
    must(end[-1] == 0);
}

static char *word(void)
{
    must(next < end);
    char *found = next;
    next += strlen(found) + 1;
    return found;
}

/* -1 is all ones, as RLIM_INFINITY is. */
static unsigned long long number(void) { return strtoull(word(), NULL, 10); }

/* A count and so many words; `first` stands before them unless it is NULL, and NULL behind. */
static char **words(char *first)
{
    size_t count = number();
    char **found = calloc(count + 2, sizeof *found), **place = found;
    must(found != NULL);
    if (first)
        *place++ = first;
    while (count--)
        *place++ = word();
    return found;
}

/* Output and error output are /dev/null from the beginning. */
static void let_go(void)
{
    for (int handle = number(); handle > MANAGER; handle--)
        close(handle);
    must(dup2(1, 0) == 0 && fcntl(MANAGER, F_SETFD, FD_CLOEXEC) == 0);
    /* posix_spawn leaves libc's own signals ignored, and sigaction will not touch them. */
    static const long usual[8];
    for (int signum = FIRST_OF_LIBC; signum < SIGRTMIN; signum++)
        syscall(SYS_rt_sigaction, signum, usual, NULL, (NSIG - 1) / 8);
}

static int write_zero(const char *path)
{
    int file = open(path, O_WRONLY);
    if (file < 0)
        return 0;
    int is_written = write(file, "0", 1) == 1;
    close(file);
    return is_written;
}

static void bind_cpus(void)
{
    cpu_set_t usable, wanted;
    CPU_ZERO(&wanted);
    for (size_t count = number(); count; count--) {
        size_t cpu = number();
        must(cpu < CPU_SETSIZE);
        CPU_SET(cpu, &wanted);
    }
    must(sched_getaffinity(0, sizeof usable, &usable) == 0);
    CPU_AND(&usable, &usable, &wanted);
    must(!CPU_COUNT(&usable) || sched_setaffinity(0, sizeof usable, &usable) == 0);
}

static void enter_job(void)
{
    write_zero("/proc/self/oom_score_adj");
    if (getuid() == 0)
        syscall(SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, NULL);
    const char *members = word();
    must(!*members || write_zero(members));
    bind_cpus();
    for (size_t count = number(); count; count--) {
        int kind = number();
        struct rlimit limit;
        limit.rlim_cur = number();
        limit.rlim_max = number();
        setrlimit(kind, &limit);
    }
}

static void become_user(void)
{
    static gid_t gids[1 << 16];
    size_t count = number();
    must(count <= sizeof gids / sizeof *gids);
    for (size_t each = 0; each < count; each++)
        gids[each] = number();
    gid_t gid = number();
    uid_t uid = number();
    if (getuid() == 0)
        must(setgroups(count, gids) == 0 && setgid(gid) == 0 && setuid(uid) == 0);
    must(prctl(PR_SET_DUMPABLE, 0, 0, 0, 0) == 0);
    umask(number());
}

/* Whoever is at the other end of a pipe or a line would notice that it is opened twice. */
static int opened(const char *path, int flags)
{
    struct stat found;
    must(strcmp(path, "/dev/null") == 0 || stat(path, &found) < 0 || S_ISREG(found.st_mode));
    int file = open(path, flags | O_CLOEXEC | O_NOCTTY, 0666);
    must(file >= 0);
    return file;
}

static void open_files(void)
{
    must(chdir(word()) == 0);
    int writing = number();
    int input = opened(word(), O_RDONLY);
    const char *output_path = word(), *errors_path = word();
    int output = opened(output_path, writing);
    int errors = strcmp(errors_path, output_path) ? opened(errors_path, writing) : output;
    must(dup2(input, 0) == 0 && dup2(output, 1) == 1 && dup2(errors, 2) == 2);
    const char *tmpdir = word();
    struct stat found;
    must(mkdir(tmpdir, 0700) == 0 ||
         (stat(tmpdir, &found) == 0 && S_ISDIR(found.st_mode) && access(tmpdir, W_OK | X_OK) == 0));
}

/* With an open file, unless that is -1. */
static void tell(char *text, int handle)
{
    union {
        struct cmsghdr head;
        char room[CMSG_SPACE(sizeof handle)];
    } rights = {.head = {.cmsg_len = CMSG_LEN(sizeof handle), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS}};
    struct iovec body = {text, strlen(text)};
    struct msghdr message = {.msg_iov = &body, .msg_iovlen = 1};
    if (handle >= 0) {
        memcpy(CMSG_DATA(&rights.head), &handle, sizeof handle);
        message.msg_control = &rights;
        message.msg_controllen = sizeof rights;
    }
    must(sendmsg(MANAGER, &message, MSG_NOSIGNAL) > 0);
}

/* Formats the same list as `output_file.describe`. */
static void describe(int file, char *text, size_t size)
{
    struct stat status;
    unsigned generation[2] = {0};
    must(fstat(file, &status) == 0);
    if (S_ISREG(status.st_mode))
        ioctl(file, FS_IOC_GETVERSION, generation);
    snprintf(text, size, "[%lld, %llu, %u, %u, %u]", (long long)status.st_size, (unsigned long long)status.st_ino,
             generation[0], (unsigned)status.st_uid, (unsigned)status.st_mode);
}

static void report_output_files(void)
{
    char output[96], errors[96], message[256];
    describe(1, output, sizeof output);
    describe(2, errors, sizeof errors);
    snprintf(message, sizeof message, "{\"output_files\": {\"stdout\": %s, \"stderr\": %s}}", output, errors);
    tell(message, -1);
}

int main(void)
{
    char own_pid[32], go[16];
    take_words();
    must(strcmp(word(), SOURCES) == 0); /* the digest of this file, given by `build.py` */
    snprintf(own_pid, sizeof own_pid, "SLURM_TASK_PID=%d", (int)getpid());
    char **argv = words(NULL), **environment = words(own_pid);
    let_go();
    enter_job();
    become_user();
    if (read(MANAGER, go, sizeof go) <= 0) /* the spool knows of this process by then */
        return 1;
    open_files();
    report_output_files();
    tell(word(), 2);
    tell(word(), -1);
    execve(argv[0], argv, environment);
    decline();
}
