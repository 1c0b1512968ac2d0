/* A SPANK plugin that logs each hook call with the values visible to it, and injects faults on request.
 *
 * Its plugstack.conf arguments are the log file and an optional fault to inject outside jobs. In a job, the variable
 * PROBE selects the fault. Both have the form ACTION:CONTEXT.HOOK, where ACTION is "fail", "crash", "hang", "leave"
 * (exit) or "say" (log messages).
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <signal.h>
#include <slurm/spank.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/resource.h>
#include <unistd.h>

SPANK_PLUGIN(probe, 1)

static const char *CONTEXTS[] = {"error", "local", "remote", "allocator", "slurmd", "job_script"};
static char log_path[256], line[4096];
static int calls;

static void add(const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(line + strlen(line), sizeof line - strlen(line), format, args);
    va_end(args);
}

static void flush_line(void)
{
    int file = open(log_path, O_WRONLY | O_APPEND | O_CLOEXEC);
    add("\n");
    if (file >= 0) {
        (void)!write(file, line, strlen(line));
        close(file);
    }
    line[0] = 0;
}

static int on_option(int value, const char *argument, int remote)
{
    add("%s.option %d %s remote=%d", CONTEXTS[spank_context()], value, argument ? argument : "-", remote);
    flush_line();
    if (argument && !strcmp(argument, "bad")) {
        slurm_error("probe: that is no colour");
        return -1;
    }
    return 0;
}

static struct spank_option colour = {"colour", "NAME", "Paint the job.", 1, 1, on_option};
static struct spank_option loud = {"be-loud", NULL, "Say more than anybody has asked for, at a length that no single line of the help can hold.", 0, 2, on_option};
static struct spank_option root = {"new-root", "DIR", "Run in this folder.", 2, 3, on_option};
struct spank_option spank_options[] = {{"tabled", "N", "From the table.", 1, 4, on_option}, SPANK_OPTIONS_TABLE_END};

static void add_option(spank_t spank, struct spank_option *option)
{
    char *argument = NULL;
    int rc = spank_option_getopt(spank, option, &argument);
    rc ? add(" %s!%d", option->name, rc) : add(" %s=%s", option->name, argument ? argument : "-");
}

#define ITEM(name, type, format, ...) do { \
        type value = 0; \
        int rc = spank_get_item(spank, S_##name, ##__VA_ARGS__, &value); \
        rc ? add(" " #name "!%d", rc) : add(" " #name "=" format, value); \
    } while (0)

static void add_items(spank_t spank)
{
    char **strings, text[8];
    gid_t *gids;
    pid_t pid = 0;
    int count, rc;

    ITEM(JOB_UID, uid_t, "%u"); ITEM(JOB_GID, gid_t, "%u"); ITEM(JOB_ID, uint32_t, "%u");
    if (spank_context() == S_CTX_JOB_SCRIPT) return; /* some other items crash Slurm in this context */
    ITEM(JOB_STEPID, uint32_t, "%u"); ITEM(JOB_NNODES, uint32_t, "%u"); ITEM(JOB_NODEID, uint32_t, "%u");
    ITEM(JOB_LOCAL_TASK_COUNT, uint32_t, "%u"); ITEM(JOB_TOTAL_TASK_COUNT, uint32_t, "%u");
    ITEM(JOB_NCPUS, uint16_t, "%u"); ITEM(STEP_CPUS_PER_TASK, uint32_t, "%u");
    ITEM(JOB_ALLOC_CORES, char *, "%s"); ITEM(JOB_ALLOC_MEM, uint64_t, "%lu");
    ITEM(STEP_ALLOC_CORES, char *, "%s"); ITEM(STEP_ALLOC_MEM, uint64_t, "%lu");
    ITEM(SLURM_RESTART_COUNT, uint32_t, "%u"); ITEM(SLURM_VERSION_MAJOR, char *, "%s");
    ITEM(SLURM_VERSION_MINOR, char *, "%s");
    ITEM(JOB_ARRAY_ID, uint32_t, "%u"); ITEM(JOB_ARRAY_TASK_ID, uint32_t, "%u");
    ITEM(TASK_ID, int, "%d"); ITEM(TASK_GLOBAL_ID, uint32_t, "%u"); ITEM(TASK_EXIT_STATUS, int, "%d");
    ITEM(JOB_LOCAL_TO_GLOBAL_ID, uint32_t, "%u", 0); ITEM(JOB_GLOBAL_TO_LOCAL_ID, uint32_t, "%u", 9);
    add(" TASK_PID!%d", spank_get_item(spank, S_TASK_PID, &pid));
    if (pid) ITEM(JOB_PID_TO_LOCAL_ID, uint32_t, "%u", pid);
    rc = spank_get_item(spank, S_JOB_ARGV, &count, &strings);
    rc ? add(" ARGV!%d", rc) : add(" ARGV=%d,%s", count, count > 1 ? strings[count - 1] : "-");
    rc = spank_get_item(spank, S_JOB_SUPPLEMENTARY_GIDS, &gids, &count);
    rc ? add(" GIDS!%d", rc) : add(" GIDS=%d", count ? (int)gids[0] : -1);
    if (spank_context() != S_CTX_LOCAL) add(" ENV!%d", rc = spank_get_item(spank, S_JOB_ENV, &strings));
    while (spank_remote(spank) && !rc && *strings)
        if (!strncmp(*strings++, "USER=", 5)) add(" %s", strings[-1]);
    add(" getenv!%d", rc = spank_getenv(spank, "HOME", text, sizeof text));
    add(" control!%d", spank_job_control_getenv(spank, "NOWHERE", text, sizeof text));
}

static int inject_fault(spank_t spank, const char *location, const char *default_fault)
{
    char fault[128] = "";
    const char *value = getenv(spank_context() == S_CTX_JOB_SCRIPT ? "SPANK_PROBE" : "PROBE");

    if (spank_remote(spank)) spank_getenv(spank, "PROBE", fault, sizeof fault);
    else snprintf(fault, sizeof fault, "%s", value ? value : default_fault);
    if (!(value = strchr(fault, ':')) || strcmp(value + 1, location)) return 0;
    if (!strncmp(fault, "crash", 5)) raise(SIGSEGV);
    if (!strncmp(fault, "leave", 5)) exit(0);
    while (!strncmp(fault, "hang", 4)) pause();
    if (!strncmp(fault, "say", 3)) {
        errno = ENOENT;
        slurm_error("probe errs: %m");
        slurm_spank_log("probe logs %d", 7);
        slurm_info("probe informs");
        slurm_verbose("probe chats");
        slurm_debug("probe mutters");
        return 0;
    }
    return strncmp(fault, "fail", 4) ? 1 : -1;
}

static int hook(spank_t spank, const char *name, int count, char **arguments)
{
    char location[64];

    snprintf(log_path, sizeof log_path, "%s", count ? arguments[0] : "");
    snprintf(location, sizeof location, "%s.%s", CONTEXTS[spank_context()], name);
    add("%s call=%d uid=%d euid=%d", location, ++calls, getuid(), geteuid());
    add_option(spank, &colour);
    add_option(spank, &loud);
    add_items(spank);
    flush_line();
    return inject_fault(spank, location, count > 1 ? arguments[1] : "");
}

#define HOOK(name) int slurm_spank_##name(spank_t spank, int count, char **arguments)
#define DEFAULT_HOOK(name) HOOK(name) { return hook(spank, #name, count, arguments); }

DEFAULT_HOOK(job_prolog) DEFAULT_HOOK(local_user_init) DEFAULT_HOOK(task_post_fork) DEFAULT_HOOK(task_exit)
DEFAULT_HOOK(exit) DEFAULT_HOOK(job_epilog) DEFAULT_HOOK(slurmd_exit)

HOOK(init)
{
    spank_option_register(spank, &colour);
    spank_option_register(spank, &loud);
    spank_option_register(spank, &root);
    return hook(spank, "init", count, arguments);
}

HOOK(init_post_opt)
{
    if (spank_context() == S_CTX_LOCAL || spank_context() == S_CTX_ALLOCATOR) {
        spank_job_control_setenv(spank, "PROBE", getenv("PROBE") ? getenv("PROBE") : "none", 1);
        setenv("PROBE_HERE", CONTEXTS[spank_context()], 1);
    }
    return hook(spank, "init_post_opt", count, arguments);
}

HOOK(user_init)
{
    spank_setenv(spank, "PROBE_USER", "set", 1);
    spank_unsetenv(spank, "PROBE_GONE");
    return hook(spank, "user_init", count, arguments);
}

HOOK(task_init_privileged)
{
    char *directory = NULL;

    spank_setenv(spank, "PROBE_PRIVILEGED", "set", 1);
    if (!spank_option_getopt(spank, &root, &directory) && directory) {
        if (unshare(CLONE_NEWNS | CLONE_NEWUTS) || sethostname("inside", 6) || chroot(directory) || chdir("/"))
            return -1;
    }
    return hook(spank, "task_init_privileged", count, arguments);
}

HOOK(task_init)
{
    struct rlimit files = {77, 77};
    char procid[16] = "", result[64];

    spank_getenv(spank, "SLURM_PROCID", procid, sizeof procid);
    snprintf(result, sizeof result, "%s,%d", procid, spank_setenv(spank, "PROBE_USER", "again", 0));
    spank_setenv(spank, "PROBE_TASK", result, 1);
    setrlimit(RLIMIT_NOFILE, &files);
#if SLURM_VERSION_NUMBER >= SLURM_VERSION_NUM(23, 11, 0)
    spank_prepend_task_argv(spank, 2, (const char *[]){"/usr/bin/env", "PROBE_BEFORE=set"});
#endif
    return hook(spank, "task_init", count, arguments);
}
