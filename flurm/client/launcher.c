/* Hands a client command to a warm Python process of the same user, or else execs a fresh interpreter.
 *
 *     _launcher PYTHON FLAGS CODE PROGRAM COMMAND [ARGUMENT...]
 *
 * An installed copy has the first five words in `settings` instead. The fresh process is
 * `PYTHON FLAGS -c CODE PROGRAM COMMAND ARGUMENT...`.
 *
 * This program keeps the standard streams and performs all reads and writes for the warm process, so pipes, terminals
 * and job control work as usual. It can fall back to a fresh process until it has written output or allowed a
 * submission, and never afterwards. flurm/cli/warm/channel.py describes the messages.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/keyctl.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#define PROTOCOL "1"
#ifndef SO_PEERPIDFD
#define SO_PEERPIDFD 77
#endif

enum { PYTHON, FLAGS, CODE, PROGRAM, COMMAND, SETTINGS };
enum { WRITE_STDOUT = 1, WRITE_STDERR, ACCEPT, READ_STDIN, COMMIT, EXIT, FORWARD_INTERRUPTS };
enum { LISTENER_FD = 3, SLOT_FD = 4 };
enum { MAX_WARM_PROCESSES = 8, ACCEPT_TIMEOUT_S = 2, MIN_CPU_LIMIT_S = 600, MAX_ANCESTORS = 64 };
enum { MAX_STDIN = 1 << 30 };

/* An ELF note lies at the start of the file, where `is_foreign_program` of every release looks for "flurm.cli.". */
__attribute__((section(".note.flurm"), aligned(4), used)) static const struct {
    uint32_t name_size, size, type;
    char name[16], words[2048];
} settings = {16, 2048, 0, "flurm.cli.warm\0", ""};

/* The prefixes of the variables that Python or a library reads only once. A warm process starts with these alone. */
static const char *const STARTUP_VARIABLES[] = {
    "FLURM_NATIVE=", "FLURM_WARM=", "GCONV_PATH=", "GLIBC_TUNABLES=", "HOME=", "HOSTALIASES=", "KRB5", "LANG", "LC_",
    "LD_LIBRARY_PATH=", "LOCALDOMAIN=", "LOCPATH=", "OPENSSL_", "PYTHON", "RES_OPTIONS=", "SSS_", "TZDIR=", NULL,
};
/* Any other variable of Python or the dynamic linker may change how the process itself behaves. */
static const char *const HARMLESS_VARIABLES[] = {
    "LD_LIBRARY_PATH=", "LD_RUN_PATH=", "PYTHONDONTWRITEBYTECODE=", "PYTHONHASHSEED=", "PYTHONHOME=/",
    "PYTHONIOENCODING=", "PYTHONNOUSERSITE=", "PYTHONPATH=", "PYTHONPYCACHEPREFIX=/", "PYTHONSTARTUP=",
    "PYTHONUNBUFFERED=", "PYTHONUSERBASE=/", "PYTHONUTF8=", "PYTHON_", "PYTHON=", NULL,
};
static const char *const JOB_VARIABLES[] = {"SLURM_JOB_ID=", "SLURM_JOBID=", "SLURMD_NODENAME=", NULL};
/* flurm/cli/warm/peer.py checks the same entries from the other side. */
static const char *const LINKS[] = {
    "ns/cgroup", "ns/ipc", "ns/mnt", "ns/net", "ns/pid", "ns/time", "ns/user", "ns/uts", "root", NULL,
};
static const char *const FILES[] = {"cgroup", "attr/current", "loginuid", NULL};
static const char *const STATUS_LINES[] = {"Uid:", "Gid:", "Groups:", "Cap", "NoNewPrivs:", "Seccomp", NULL};

struct text { char *data; size_t size; };

static char **words; /* The settings, followed by the command's arguments. */
static int word_count, is_committed, saved_input = -1, lifeline[2];
static volatile sig_atomic_t is_interrupted; /* After a forwarded SIGINT, standard output is discarded. */
static struct text input;

static int write_all(int fd, const char *data, size_t size) {
    while (size) {
        if (is_interrupted && fd == 1) return EINTR; /* A full pipe must not hold up Ctrl-C. */
        ssize_t count = write(fd, data, size);
        if (count >= 0) data += count, size -= count;
        else if (errno == EAGAIN && fd <= 2) poll(&(struct pollfd){fd, POLLOUT, 0}, 1, -1);
        else if (errno != EINTR) return errno;
    }
    return 0;
}

/* Run the command in a fresh process, or fail if it may already have had an effect. */
_Noreturn static void fall_back(void) {
    if (is_interrupted) _exit(128 + SIGINT);
    if (is_committed) {
        dprintf(2, "%s: fatal: the warm process ended during the command%s\n", words[COMMAND],
                strcmp(words[COMMAND], "sbatch") ? "; check whether it took effect before you repeat it"
                                                 : "; check squeue before you submit the job again");
        _exit(1);
    }
    if (saved_input >= 0
        && (write_all(saved_input, input.data, input.size) || lseek(saved_input, 0, SEEK_SET) || dup2(saved_input, 0))) {
        dprintf(2, "%s: fatal: cannot keep standard input: %m; set FLURM_WARM=0\n", words[COMMAND]);
        _exit(1);
    }
    words[-1] = words[PYTHON], words[PYTHON] = words[FLAGS], words[FLAGS] = "-c";
    execv(words[-1], words - 1);
    dprintf(2, "%s: fatal: cannot run %s: %m\n", words[COMMAND], words[-1]);
    _exit(127);
}

static void require(int condition) {
    if (!condition) fall_back();
}

static void append(struct text *text, const void *data, size_t size) {
    require(!!(text->data = realloc(text->data, text->size + size + 1)));
    memcpy(text->data + text->size, data, size);
    text->data[text->size += size] = 0;
}

static void append_word(struct text *text, const char *word) { append(text, word, strlen(word) + 1); }

static int has_prefix(const char *text, const char *const *prefixes) {
    for (; *prefixes; prefixes++)
        if (!strncmp(text, *prefixes, strlen(*prefixes))) return 1;
    return 0;
}

static int open_process(pid_t pid) {
    char path[32];
    snprintf(path, sizeof path, "/proc/%d", pid);
    return open(path, O_PATH | O_CLOEXEC);
}

/* Append a file of a process to `text`. An unreadable file counts as empty. */
static void append_file(struct text *text, int process, const char *name) {
    char buffer[4096];
    int fd = openat(process, name, O_RDONLY | O_CLOEXEC);
    append(text, "", 0);
    if (fd < 0) return;
    for (ssize_t count; (count = read(fd, buffer, sizeof buffer)) > 0;) append(text, buffer, count);
    close(fd);
}

/* Return what the kernel says about the identity and the confinement of a process. */
static struct text describe_process(pid_t pid) {
    struct text result = {0}, status = {0};
    int process = open_process(pid);
    require(process >= 0);
    for (const char *const *name = LINKS; *name; name++) {
        struct stat target = {0};
        require(!fstatat(process, *name, &target, 0) || errno == ENOENT); /* Older kernels have fewer namespaces. */
        append(&result, (uint64_t[]){target.st_dev, target.st_ino}, 16);
    }
    for (const char *const *name = FILES; *name; name++) append_file(&result, process, *name);
    /* A bind mount of the root directory differs only in its mount ID. */
    char root_info[48];
    int root = openat(process, "root", O_PATH | O_CLOEXEC);
    snprintf(root_info, sizeof root_info, "/proc/self/fdinfo/%d", root);
    append_file(&result, AT_FDCWD, root_info);
    close(root);
    append_file(&status, process, "status");
    close(process);
    /* A tracer wants to see the work, and NoNewPrivs may stand for a sandbox that /proc does not show. */
    require(strstr(status.data, "\nTracerPid:\t0\n") && !strstr(status.data, "\nNoNewPrivs:\t1"));
    require(!strstr(status.data, "\nState:\tT"));
    for (char *rest = status.data, *line; (line = strsep(&rest, "\n"));)
        if (has_prefix(line, STATUS_LINES)) append_word(&result, line);
    return result;
}

static int contains(struct text text, const char *part) { return !!memmem(text.data, text.size, part, strlen(part)); }

/* Return whether a step daemon is an ancestor, which reveals a job that has neither its variables nor a cgroup. */
static int has_stepd_ancestor(void) {
    pid_t pid = getppid();
    for (int depth = 0; pid > 1; depth++) {
        struct text command = {0}, stat = {0};
        int process = open_process(pid);
        if (process < 0) return 0; /* With hidepid, the processes of other users are invisible. */
        append_file(&command, process, "cmdline");
        append_file(&stat, process, "stat");
        close(process);
        static const char zygote[] = "-m\0flurm.node.zygote";
        if (memmem(command.data, command.size, zygote, sizeof zygote) || contains(stat, " (slurmstepd) ")) return 1;
        char *fields = strrchr(stat.data, ')');
        if (depth == MAX_ANCESTORS || !fields || sscanf(fields, ") %*c %d", &pid) != 1) return 1;
    }
    return 0;
}

static int has_relative_entry(const char *path) {
    for (; *path == '/'; path++)
        if (!(path = strchr(path, ':'))) return 0;
    return 1;
}

/* Return the environment for a warm process, or fall back if this one rules it out. */
static char **check_environment(void) {
    size_t count = 0;
    while (environ[count]) count++;
    char **selected = calloc(count + 1, sizeof *selected), **next = selected;
    require(!!selected);
    for (char **entry = environ; *entry; entry++) {
        require(strcmp(*entry, "FLURM_WARM=0") && strcmp(*entry, "FLURM_NATIVE=0") && !has_prefix(*entry, JOB_VARIABLES));
        if (!strncmp(*entry, "PYTHON", 6) && strchr(words[FLAGS], 'E')) continue;
        if (!strncmp(*entry, "PYTHON", 6) || !strncmp(*entry, "LD_", 3)) require(has_prefix(*entry, HARMLESS_VARIABLES));
        if (!strncmp(*entry, "PYTHONPATH=", 11)) require(!(*entry)[11] || !has_relative_entry(*entry + 11));
        if (has_prefix(*entry, STARTUP_VARIABLES)) *next++ = *entry;
    }
    return selected;
}

/* FNV-1a is enough, because an address only finds a process. `check_peer` decides whether to trust it. */
static uint64_t hash_bytes(const char *data, size_t size) {
    uint64_t hash = 0xcbf29ce484222325;
    for (size_t i = 0; i < size; i++) hash = (hash ^ (unsigned char)data[i]) * 0x100000001b3;
    return hash;
}

/* Return a hash of everything that a warm process must have in common with this one. */
static uint64_t hash_context(struct text process, char **variables) {
    struct text key = {0};
    append(&key, process.data, process.size);
    append_word(&key, words[PYTHON]);
    append_word(&key, words[FLAGS]);
    for (int resource = 0; resource < RLIM_NLIMITS; resource++) {
        struct rlimit limit = {0};
        getrlimit(resource, &limit);
        require(resource != RLIMIT_CPU || limit.rlim_cur >= MIN_CPU_LIMIT_S); /* The commands' times add up. */
        append(&key, &limit, sizeof limit);
    }
    long values[4] = {getpriority(PRIO_PROCESS, 0), sched_getscheduler(0)};
    if (!prctl(PR_GET_SECCOMP)) { /* A filter may punish these rare calls with SIGSYS. */
        values[2] = syscall(SYS_keyctl, KEYCTL_GET_KEYRING_ID, KEY_SPEC_SESSION_KEYRING, 0);
        values[3] = syscall(SYS_ioprio_get, 1, 0);
    }
    append(&key, values, sizeof values);
    cpu_set_t cpus = {0};
    sched_getaffinity(0, sizeof cpus, &cpus);
    append(&key, &cpus, sizeof cpus);
    for (; *variables; variables++) append_word(&key, *variables);
    return hash_bytes(key.data, key.size);
}

/* Return a socket that is bound or connected to one of the user's abstract addresses, or -1 with errno set. */
static int open_socket(int is_server, const char *kind, uint64_t number) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    socklen_t size = offsetof(struct sockaddr_un, sun_path) + 1
        + sprintf(address.sun_path + 1, "flurm-warm/%u/%s-%llx", getuid(), kind, (unsigned long long)number);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    require(fd >= 0);
    if (!(is_server ? bind(fd, (void *)&address, size) : connect(fd, (void *)&address, size))) return fd;
    close(fd);
    return -1;
}

/* Become the warm process, keeping nothing of the caller's session, directory, signals or descriptors. */
_Noreturn static void exec_warm_process(int listener, int slot, char **variables) {
    int null = open("/dev/null", O_RDWR);
    listener = fcntl(listener, F_DUPFD, SLOT_FD + 1), slot = fcntl(slot, F_DUPFD, SLOT_FD + 1);
    /* The peers of a socket see the process that called listen. */
    if (setsid() < 0 || chdir("/") || listen(listener, 128) || dup2(null, 0) < 0 || dup2(null, 1) < 0
        || dup2(null, 2) < 0 || dup2(listener, LISTENER_FD) < 0 || dup2(slot, SLOT_FD) < 0)
        _exit(1);
    DIR *fds = opendir("/proc/self/fd");
    if (!fds) _exit(1);
    for (struct dirent *entry; (entry = readdir(fds));)
        if (atoi(entry->d_name) > SLOT_FD && atoi(entry->d_name) != dirfd(fds)) close(atoi(entry->d_name));
    for (int number = 1; number < NSIG; number++) signal(number, SIG_DFL);
    char *argv[] = {words[PYTHON], words[FLAGS], "-m", "flurm.cli.warm", PROTOCOL, words[COMMAND], NULL};
    execve(argv[0], argv, variables);
    _exit(1);
}

/* Start a warm process. Binding its address elects one of several launchers, and a slot limits the user's total. */
static void start_warm_process(uint64_t hash, char **variables) {
    int slot = -1, listener = open_socket(1, "v" PROTOCOL, hash), started[2];
    require(listener >= 0);
    char *home = getenv("HOME"); /* People who share an account, such as root, often have their own. */
    uint64_t first = hash_bytes(home, home ? strlen(home) : 0);
    for (int i = 0; slot < 0 && i < MAX_WARM_PROCESSES; i++) slot = open_socket(1, "slot", first + i);
    require(slot >= 0 && !pipe2(started, O_CLOEXEC));
    pid_t child = fork();
    if (!child) {
        if (!fork()) exec_warm_process(listener, slot, variables);
        _exit(0);
    }
    close(listener), close(slot), close(started[1]);
    require(child > 0);
    waitpid(child, NULL, 0);
    require(poll(&(struct pollfd){started[0], POLLIN, 0}, 1, ACCEPT_TIMEOUT_S * 1000) == 1);
    close(started[0]);
}

/* Fall back unless the listener is this user's and is confined like this process. Anyone can bind any address. */
static void check_peer(int fd, struct text own) {
    struct ucred peer;
    require(!getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer}));
    require(peer.uid == getuid() && peer.gid == getgid() && peer.pid > 0);
    struct text other = describe_process(peer.pid);
    /* If the listener has exited, its PID may describe another process. Linux before 6.5 cannot tell. */
    struct pollfd exited = {-1, POLLIN, 0};
    require(!getsockopt(fd, SOL_SOCKET, SO_PEERPIDFD, &exited.fd, &(socklen_t){sizeof(int)}) || errno == ENOPROTOOPT);
    require(!poll(&exited, 1, 0));
    require(other.size == own.size && !memcmp(other.data, own.data, own.size));
}

static void set_timeout(int fd, int seconds) {
    struct timeval timeout = {seconds, 0};
    require(!setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout));
    require(!setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout));
}

static void send_request(int fd) {
    struct text body = {0};
    for (int i = PROGRAM; i < word_count; i++) append_word(&body, words[i]);
    for (char **entry = environ; *entry; entry++) append_word(&body, *entry);
    mode_t mask = umask(0);
    umask(mask);
    uint32_t header[] = {body.size, word_count - PROGRAM, mask, isatty(0) | isatty(1) << 1 | isatty(2) << 2};
    /* The write end of the lifeline stays open until this process exits or execs. The kernel then kills the worker. */
    require(!pipe2(lifeline, O_CLOEXEC));
    int fds[] = {open(".", O_PATH | O_CLOEXEC), lifeline[0]};
    union { struct cmsghdr header; char space[CMSG_SPACE(sizeof fds)]; } control = {
        .header = {.cmsg_len = CMSG_LEN(sizeof fds), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS},
    };
    memcpy(CMSG_DATA(&control.header), fds, sizeof fds);
    struct iovec parts[] = {{header, sizeof header}, {body.data, body.size}};
    struct msghdr message = {.msg_iov = parts, .msg_iovlen = 2, .msg_control = &control, .msg_controllen = sizeof control};
    require(sendmsg(fd, &message, 0) == (ssize_t)(sizeof header + body.size));
    close(fds[0]), close(fds[1]);
}

static void receive(int fd, void *buffer, size_t size) {
    for (char *next = buffer; size;) {
        ssize_t count = read(fd, next, size);
        if (count > 0) next += count, size -= count;
        else require(count < 0 && errno == EINTR);
    }
}

/* Copy `size` bytes from the socket to a standard stream, and return 0 or the negated errno of the write. */
static int32_t copy_output(int fd, int stream, size_t size) {
    static char buffer[1 << 16];
    int error = 0;
    for (size_t count; size; size -= count) {
        receive(fd, buffer, count = size < sizeof buffer ? size : sizeof buffer);
        is_committed = 1;
        if (!error) error = write_all(stream, buffer, count);
    }
    return -error;
}

/* Read all of standard input and keep it for a fallback. Return its size or a negated errno. */
static int32_t read_input(void) {
    static char buffer[1 << 16];
    require((saved_input = memfd_create("stdin", MFD_CLOEXEC)) >= 0);
    while (input.size < MAX_STDIN) {
        ssize_t count = read(0, buffer, sizeof buffer);
        if (!count) return input.size;
        if (count > 0) {
            char *larger = realloc(input.data, input.size + count);
            if (!larger) return -ENOMEM;
            memcpy((input.data = larger) + input.size, buffer, count);
            input.size += count;
        } else if (errno == EAGAIN) poll(&(struct pollfd){0, POLLIN, 0}, 1, -1);
        else if (errno != EINTR) return -errno;
    }
    return -EFBIG;
}

static void forward_interrupt(int number) {
    int saved_errno = errno;
    is_interrupted = 1;
    if (write(lifeline[1], "i", 1) < 0 && errno != EAGAIN) _exit(128 + number);
    errno = saved_errno;
}

/* From now on, let the worker handle SIGINT, unless it is ignored. */
static void forward_interrupts(void) {
    struct sigaction old, new = {.sa_handler = forward_interrupt}; /* Without SA_RESTART, it interrupts a write. */
    require(!fcntl(lifeline[1], F_SETFL, O_NONBLOCK) && !sigaction(SIGINT, NULL, &old));
    if (old.sa_handler != SIG_IGN) sigaction(SIGINT, &new, NULL);
}

/* Perform the worker's calls until it reports the exit status. */
_Noreturn static void serve_calls(int fd) {
    for (;;) {
        struct { uint32_t kind, value; } call;
        int32_t result = 0;
        receive(fd, &call, sizeof call);
        switch (call.kind) {
        case ACCEPT: set_timeout(fd, 0); continue;
        case EXIT: _exit(call.value);
        case COMMIT: is_committed = 1; break;
        case FORWARD_INTERRUPTS: forward_interrupts(); break;
        case READ_STDIN: result = read_input(); break;
        case WRITE_STDOUT:
        case WRITE_STDERR: result = copy_output(fd, call.kind, call.value); break;
        default: fall_back();
        }
        require(!write_all(fd, (char *)&result, sizeof result));
        if (result > 0) require(!write_all(fd, input.data, input.size));
    }
}

static void exit_interrupted(int number) { _exit(128 + number); }

/* Give signals the effect that they have on a command in Python. */
static void prepare_signals(void) {
    sigset_t none;
    sigemptyset(&none);
    if (signal(SIGINT, exit_interrupted) == SIG_IGN) signal(SIGINT, SIG_IGN);
    signal(SIGPIPE, SIG_IGN), signal(SIGXFSZ, SIG_IGN), signal(SIGCHLD, SIG_DFL);
    sigprocmask(SIG_SETMASK, &none, NULL);
}

static void collect_words(int argc, char **argv) {
    char **spare = calloc(1 + SETTINGS + argc + 1, sizeof *words); /* `fall_back` needs a place before the first. */
    if (!spare) _exit(1);
    words = spare + 1;
    char *volatile installed = (char *)settings.words; /* The compiler must not assume that they are still empty. */
    for (char *word = installed; *installed && word_count < SETTINGS; word += strlen(word) + 1)
        words[word_count++] = word;
    for (int i = 1; i < argc; i++) words[word_count++] = argv[i];
    if (word_count < SETTINGS) {
        dprintf(2, "This program is internal to FLURM. To install its commands, run `flurm install-links --clients`.\n");
        _exit(2);
    }
    if (!*words[PROGRAM]) words[PROGRAM] = argc ? argv[0] : words[COMMAND];
    prctl(PR_SET_NAME, basename(words[PROGRAM]));
}

int main(int argc, char **argv) {
    collect_words(argc, argv);
    char **variables = check_environment(), self[32] = "";
    for (int fd = 0; fd <= 2; fd++) require(fcntl(fd, F_GETFL) >= 0);
    require((fcntl(2, F_GETFL) & O_ACCMODE) != O_RDONLY && getuid() == geteuid() && getgid() == getegid());
    require(readlink("/proc/self", self, sizeof self - 1) > 0 && atoi(self) == getpid()); /* Not another namespace's. */
    struct text own = describe_process(getpid());
    require(!contains(own, "/flurm-job") && !contains(own, "/job_") && !contains(own, "slurmstepd.scope"));
    require(!has_stepd_ancestor());
    uint64_t hash = hash_context(own, variables);
    prepare_signals();
    int fd = open_socket(0, "v" PROTOCOL, hash);
    if (fd < 0) {
        start_warm_process(hash, variables);
        require((fd = open_socket(0, "v" PROTOCOL, hash)) >= 0);
    }
    check_peer(fd, own);
    require(!fcntl(fd, F_SETFL, 0));
    set_timeout(fd, ACCEPT_TIMEOUT_S);
    send_request(fd);
    serve_calls(fd);
}
