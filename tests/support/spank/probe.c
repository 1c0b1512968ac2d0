/* A SPANK plugin that writes down what it is told, and misbehaves on request.
 *
 * In plugstack.conf it takes the file for its notes, and what to do wrong outside of jobs (as PROBE below).
 * The job's variable PROBE is "fail", "crash", "hang", "leave" or "say", a colon, a context, a dot, and a hook.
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
static char notes[256], line[4096];
static int calls;

static void add(const char *format, ...)
{
    va_list rest;
    va_start(rest, format);
    vsnprintf(line + strlen(line), sizeof line - strlen(line), format, rest);
    va_end(rest);
}

static void note(void)
{
    int file = open(notes, O_WRONLY | O_APPEND | O_CLOEXEC);
    add("\n");
    if (file >= 0) {
        (void)!write(file, line, strlen(line));
        close(file);
    }
    line[0] = 0;
}

static int heard(int value, const char *argument, int remote)
{
    add("%s.option %d %s remote=%d", CONTEXTS[spank_context()], value, argument ? argument : "-", remote);
    note();
    if (argument && !strcmp(argument, "bad")) {
        slurm_error("probe: that is no colour");
        return -1;
    }
    return 0;
}

static struct spank_option colour = {"colour", "NAME", "Paint the job.", 1, 1, heard};
static struct spank_option loud = {"be-loud", NULL, "Say more than anybody has asked for, at a length that no single line of the help can hold.", 0, 2, heard};
static struct spank_option root = {"new-root", "DIR", "Run in this folder.", 2, 3, heard};
struct spank_option spank_options[] = {{"tabled", "N", "From the table.", 1, 4, heard}, SPANK_OPTIONS_TABLE_END};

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
    char **words, text[8];
    gid_t *gids;
    pid_t pid = 0;
    int count, rc;

    ITEM(JOB_UID, uid_t, "%u"); ITEM(JOB_GID, gid_t, "%u"); ITEM(JOB_ID, uint32_t, "%u");
    if (spank_context() == S_CTX_JOB_SCRIPT) return; /* Slurm crashes of some others there */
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
    rc = spank_get_item(spank, S_JOB_ARGV, &count, &words);
    rc ? add(" ARGV!%d", rc) : add(" ARGV=%d,%s", count, count > 1 ? words[count - 1] : "-");
    rc = spank_get_item(spank, S_JOB_SUPPLEMENTARY_GIDS, &gids, &count);
    rc ? add(" GIDS!%d", rc) : add(" GIDS=%d", count ? (int)gids[0] : -1);
    if (spank_context() != S_CTX_LOCAL) add(" ENV!%d", rc = spank_get_item(spank, S_JOB_ENV, &words));
    while (spank_remote(spank) && !rc && *words)
        if (!strncmp(*words++, "USER=", 5)) add(" %s", words[-1]);
    add(" getenv!%d", rc = spank_getenv(spank, "HOME", text, sizeof text));
    add(" control!%d", spank_job_control_getenv(spank, "NOWHERE", text, sizeof text));
}

static int misbehave(spank_t spank, const char *here, const char *always)
{
    char order[128] = "";
    const char *found = getenv(spank_context() == S_CTX_JOB_SCRIPT ? "SPANK_PROBE" : "PROBE");

    if (spank_remote(spank)) spank_getenv(spank, "PROBE", order, sizeof order);
    else snprintf(order, sizeof order, "%s", found ? found : always);
    if (!(found = strchr(order, ':')) || strcmp(found + 1, here)) return 0;
    if (!strncmp(order, "crash", 5)) raise(SIGSEGV);
    if (!strncmp(order, "leave", 5)) exit(0);
    while (!strncmp(order, "hang", 4)) pause();
    if (!strncmp(order, "say", 3)) {
        errno = ENOENT;
        slurm_error("probe errs: %m");
        slurm_spank_log("probe logs %d", 7);
        slurm_info("probe informs");
        slurm_verbose("probe chats");
        slurm_debug("probe mutters");
        return 0;
    }
    return strncmp(order, "fail", 4) ? 1 : -1;
}

static int hook(spank_t spank, const char *name, int count, char **arguments)
{
    char here[64];

    snprintf(notes, sizeof notes, "%s", count ? arguments[0] : "");
    snprintf(here, sizeof here, "%s.%s", CONTEXTS[spank_context()], name);
    add("%s call=%d uid=%d euid=%d", here, ++calls, getuid(), geteuid());
    add_option(spank, &colour);
    add_option(spank, &loud);
    add_items(spank);
    note();
    return misbehave(spank, here, count > 1 ? arguments[1] : "");
}

#define HOOK(name) int slurm_spank_##name(spank_t spank, int count, char **arguments)
#define PLAIN(name) HOOK(name) { return hook(spank, #name, count, arguments); }

PLAIN(job_prolog) PLAIN(local_user_init) PLAIN(task_post_fork) PLAIN(task_exit) PLAIN(exit) PLAIN(job_epilog)
PLAIN(slurmd_exit)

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
    char *folder = NULL;

    spank_setenv(spank, "PROBE_PRIVILEGED", "set", 1);
    if (!spank_option_getopt(spank, &root, &folder) && folder) {
        if (unshare(CLONE_NEWNS | CLONE_NEWUTS) || sethostname("inside", 6) || chroot(folder) || chdir("/")) return -1;
    }
    return hook(spank, "task_init_privileged", count, arguments);
}

HOOK(task_init)
{
    struct rlimit files = {77, 77};
    char procid[16] = "", seen[64];

    spank_getenv(spank, "SLURM_PROCID", procid, sizeof procid);
    snprintf(seen, sizeof seen, "%s,%d", procid, spank_setenv(spank, "PROBE_USER", "again", 0));
    spank_setenv(spank, "PROBE_TASK", seen, 1);
    setrlimit(RLIMIT_NOFILE, &files);
#if SLURM_VERSION_NUMBER >= SLURM_VERSION_NUM(23, 11, 0)
    spank_prepend_task_argv(spank, 2, (const char *[]){"/usr/bin/env", "PROBE_BEFORE=set"});
#endif
    return hook(spank, "task_init", count, arguments);
}
