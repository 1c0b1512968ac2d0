/* The SPANK API that plugins call. This library is loaded before the plugins so that the dynamic linker resolves
 * their symbols to it.
 *
 * Logging is implemented here, because plugins also log from their own threads, child processes and destructors.
 * Other calls are forwarded to a Python callback with the function name, the plugin's handle and up to three
 * pointer-sized arguments.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define PUBLIC __attribute__((visibility("default")))

typedef intptr_t word;
enum { REMOTE = 2 };
enum { ARGV = 9, FIRST_CONVERSION = 15, LAST_CONVERSION = 18, GIDS = 19 }; /* items that take two arguments */
enum { ERROR = 2, INFO, VERBOSE, DEBUG, DEBUG2, DEBUG3 };

/* A log destination: its file descriptor (-1 if disabled), maximum level and line prefix. */
struct log_sink { int fd, level; char name[256]; };

PUBLIC struct {
    word (*callback)(const char *function, word handle, word, word, word);
    int context;
    struct log_sink user, log;
} flurm_spank = {.user.fd = -1, .log.fd = -1};

static void write_log(const struct log_sink *sink, int level, const char *name, const char *label, const char *text)
{
    if (sink->fd >= 0 && level <= sink->level) dprintf(sink->fd, "%s%s%s\n", name, label, text);
}

static void log_message(int level, const char *label, const char *format, va_list args)
{
    int saved_errno = errno;
    char *text;

    if (level <= flurm_spank.user.level || level <= flurm_spank.log.level) {
        if (vasprintf(&text, format, args) >= 0) {
            write_log(&flurm_spank.user, level, label ? flurm_spank.user.name : "", label ? label : "", text);
            write_log(&flurm_spank.log, level, flurm_spank.log.name, label ? label : "", text);
            free(text);
        }
    }
    errno = saved_errno;
}

#define DEFINE_LOGGER(function, level, label) \
    PUBLIC void function(const char *format, ...) \
    { \
        va_list args; \
        va_start(args, format); \
        log_message(level, label, format, args); \
        va_end(args); \
    }

DEFINE_LOGGER(slurm_spank_log, ERROR, NULL)
DEFINE_LOGGER(slurm_error, ERROR, "error: ")
DEFINE_LOGGER(slurm_info, INFO, "")
DEFINE_LOGGER(slurm_verbose, VERBOSE, "")
DEFINE_LOGGER(slurm_debug, DEBUG, "debug:  ")
DEFINE_LOGGER(slurm_debug2, DEBUG2, "debug2: ")
DEFINE_LOGGER(slurm_debug3, DEBUG3, "debug3: ")

static word forward(const char *function, void *handle, word first, word second, word third)
{
    int saved_errno = errno;
    word result = flurm_spank.callback(function, (word)handle, first, second, third);

    errno = saved_errno;
    return result;
}

#define FORWARD(name, parameters, first, second, third) \
    PUBLIC int spank_##name parameters \
    { return (int)forward(#name, handle, (word)(first), (word)(second), (word)(third)); }

FORWARD(option_register, (void *handle, void *option), option, 0, 0)
FORWARD(option_getopt, (void *handle, void *option, char **argument), option, argument, 0)
FORWARD(getenv, (void *handle, const char *name, char *buffer, int size), name, buffer, size)
FORWARD(setenv, (void *handle, const char *name, const char *value, int overwrite), name, value, overwrite)
FORWARD(unsetenv, (void *handle, const char *name), name, 0, 0)
FORWARD(job_control_getenv, (void *handle, const char *name, char *buffer, int size), name, buffer, size)
FORWARD(job_control_setenv, (void *handle, const char *name, const char *value, int overwrite), name, value, overwrite)
FORWARD(job_control_unsetenv, (void *handle, const char *name), name, 0, 0)
FORWARD(prepend_task_argv, (void *handle, int count, const char **argv), count, argv, 0)

PUBLIC int spank_get_item(void *handle, int item, ...)
{
    int is_conversion = item >= FIRST_CONVERSION && item <= LAST_CONVERSION;
    word first, second = 0;
    va_list args;

    va_start(args, item);
    first = is_conversion ? (word)va_arg(args, unsigned) : (word)va_arg(args, void *);
    if (is_conversion || item == ARGV || item == GIDS) second = (word)va_arg(args, void *);
    va_end(args);
    return (int)forward("get_item", handle, item, first, second);
}

PUBLIC int spank_symbol_supported(const char *name) { return (int)forward("symbol_supported", NULL, (word)name, 0, 0); }
PUBLIC const char *spank_strerror(int number) { return (const char *)forward("strerror", NULL, number, 0, 0); }
PUBLIC int spank_context(void) { return flurm_spank.context; }
PUBLIC int spank_remote(void *handle) { return handle ? flurm_spank.context == REMOTE : -1; }
