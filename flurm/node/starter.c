/* Launches a simple batch script for stepd, which runs as root, without forking the Python process.
 *
 * This program makes no decisions and prints no diagnostics. Its stdin holds NUL-terminated arguments, which it
 * consumes in the order that `main` shows. On file descriptor 3 it sends stepd the same messages as a task launched
 * from Python. On any failure it asks stepd to launch the task from Python instead; everything that it has done by
 * then is safe to repeat.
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

enum { STEPD_FD = 3, FIRST_LIBC_SIGNAL = 32 };

static char *cursor, *input_end;

/* Ask stepd to launch the task from Python, then exit. Wait until stepd has received the request, because it would
 * otherwise treat the exit as the end of the job. */
static _Noreturn void fall_back(void)
{
    static const char message[] = "{\"declines\": true}";
    char discarded[16];
    if (send(STEPD_FD, message, sizeof message - 1, MSG_NOSIGNAL) > 0)
        while (read(STEPD_FD, discarded, sizeof discarded) > 0) {}
    _exit(1);
}

static void require(int condition)
{
    if (!condition)
        fall_back();
}

static void read_input(void)
{
    struct stat input;
    require(fstat(0, &input) == 0 && input.st_size > 0);
    cursor = malloc(input.st_size);
    require(cursor != NULL && pread(0, cursor, input.st_size, 0) == input.st_size);
    input_end = cursor + input.st_size;
    require(input_end[-1] == 0);
}

static char *next_string(void)
{
    require(cursor < input_end);
    char *arg = cursor;
    cursor += strlen(arg) + 1;
    return arg;
}

/* Read a decimal argument. "-1" yields all ones, which equals RLIM_INFINITY. */
static unsigned long long next_number(void) { return strtoull(next_string(), NULL, 10); }

/* Read a count and that many strings into a NULL-terminated array. Prepend `first` unless it is NULL. */
static char **next_list(char *first)
{
    size_t count = next_number();
    char **list = calloc(count + 2, sizeof *list), **slot = list;
    require(list != NULL);
    if (first)
        *slot++ = first;
    while (count--)
        *slot++ = next_string();
    return list;
}

/* Close inherited descriptors, redirect stdin and reset signals. stdout and stderr are already /dev/null. */
static void reset_inherited_state(void)
{
    for (int fd = next_number(); fd > STEPD_FD; fd--)
        close(fd);
    require(dup2(1, 0) == 0 && fcntl(STEPD_FD, F_SETFD, FD_CLOEXEC) == 0);
    /* posix_spawn leaves libc's internal signals ignored, and sigaction refuses to change them. */
    static const long default_action[8];
    for (int signum = FIRST_LIBC_SIGNAL; signum < SIGRTMIN; signum++)
        syscall(SYS_rt_sigaction, signum, default_action, NULL, (NSIG - 1) / 8);
}

static int write_zero(const char *path)
{
    int fd = open(path, O_WRONLY);
    if (fd < 0)
        return 0;
    int is_written = write(fd, "0", 1) == 1;
    close(fd);
    return is_written;
}

static void bind_cpus(void)
{
    cpu_set_t usable, requested;
    CPU_ZERO(&requested);
    for (size_t count = next_number(); count; count--) {
        size_t cpu = next_number();
        require(cpu < CPU_SETSIZE);
        CPU_SET(cpu, &requested);
    }
    require(sched_getaffinity(0, sizeof usable, &usable) == 0);
    CPU_AND(&usable, &usable, &requested);
    require(!CPU_COUNT(&usable) || sched_setaffinity(0, sizeof usable, &usable) == 0);
}

static void enter_job(void)
{
    write_zero("/proc/self/oom_score_adj");
    if (getuid() == 0)
        syscall(SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, NULL);
    const char *cgroup_procs = next_string();
    require(!*cgroup_procs || write_zero(cgroup_procs));
    bind_cpus();
    for (size_t count = next_number(); count; count--) {
        int resource = next_number();
        struct rlimit limit;
        limit.rlim_cur = next_number();
        limit.rlim_max = next_number();
        setrlimit(resource, &limit);
    }
}

static void become_user(void)
{
    static gid_t gids[1 << 16];
    size_t count = next_number();
    require(count <= sizeof gids / sizeof *gids);
    for (size_t i = 0; i < count; i++)
        gids[i] = next_number();
    gid_t gid = next_number();
    uid_t uid = next_number();
    if (getuid() == 0)
        require(setgroups(count, gids) == 0 && setgid(gid) == 0 && setuid(uid) == 0);
    require(prctl(PR_SET_DUMPABLE, 0, 0, 0, 0) == 0);
    umask(next_number());
}

/* Open a regular file or /dev/null. Anything else is left to Python, because the peer of a FIFO or a terminal would
 * notice a second open after a later fallback. */
static int open_stdio_file(const char *path, int flags)
{
    struct stat status;
    require(strcmp(path, "/dev/null") == 0 || stat(path, &status) < 0 || S_ISREG(status.st_mode));
    int fd = open(path, flags | O_CLOEXEC | O_NOCTTY, 0666);
    require(fd >= 0);
    return fd;
}

static void open_files(void)
{
    require(chdir(next_string()) == 0);
    int write_flags = next_number();
    int input = open_stdio_file(next_string(), O_RDONLY);
    const char *output_path = next_string(), *errors_path = next_string();
    int output = open_stdio_file(output_path, write_flags);
    int errors = strcmp(errors_path, output_path) ? open_stdio_file(errors_path, write_flags) : output;
    require(dup2(input, 0) == 0 && dup2(output, 1) == 1 && dup2(errors, 2) == 2);
    const char *tmpdir = next_string();
    struct stat status;
    require(mkdir(tmpdir, 0700) == 0 ||
         (stat(tmpdir, &status) == 0 && S_ISDIR(status.st_mode) && access(tmpdir, W_OK | X_OK) == 0));
}

/* Send a message to stepd, passing `fd` with it unless that is -1. */
static void send_to_stepd(char *text, int fd)
{
    union {
        struct cmsghdr head;
        char buffer[CMSG_SPACE(sizeof fd)];
    } rights = {.head = {.cmsg_len = CMSG_LEN(sizeof fd), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS}};
    struct iovec body = {text, strlen(text)};
    struct msghdr message = {.msg_iov = &body, .msg_iovlen = 1};
    if (fd >= 0) {
        memcpy(CMSG_DATA(&rights.head), &fd, sizeof fd);
        message.msg_control = &rights;
        message.msg_controllen = sizeof rights;
    }
    require(sendmsg(STEPD_FD, &message, MSG_NOSIGNAL) > 0);
}

/* Format a file's size and identity as JSON. The list must match the one that a task launched from Python reports. */
static void describe_file(int fd, char *text, size_t size)
{
    struct stat status;
    unsigned generation[2] = {0};
    require(fstat(fd, &status) == 0);
    if (S_ISREG(status.st_mode))
        ioctl(fd, FS_IOC_GETVERSION, generation);
    snprintf(text, size, "[%lld, %llu, %u, %u, %u]", (long long)status.st_size, (unsigned long long)status.st_ino,
             generation[0], (unsigned)status.st_uid, (unsigned)status.st_mode);
}

static void report_output_files(void)
{
    char output[96], errors[96], message[256];
    describe_file(1, output, sizeof output);
    describe_file(2, errors, sizeof errors);
    snprintf(message, sizeof message, "{\"output_files\": {\"stdout\": %s, \"stderr\": %s}}", output, errors);
    send_to_stepd(message, -1);
}

int main(void)
{
    char pid_variable[32], go_ahead[16];
    read_input();
    require(strcmp(next_string(), SOURCES) == 0); /* the digest of this file, defined by `build.py` */
    snprintf(pid_variable, sizeof pid_variable, "SLURM_TASK_PID=%d", (int)getpid());
    char **argv = next_list(NULL), **environment = next_list(pid_variable);
    reset_inherited_state();
    enter_job();
    become_user();
    if (read(STEPD_FD, go_ahead, sizeof go_ahead) <= 0) /* wait until stepd has spooled this PID */
        return 1;
    open_files();
    report_output_files();
    send_to_stepd(next_string(), 2);
    send_to_stepd(next_string(), -1);
    execve(argv[0], argv, environment);
    fall_back();
}
