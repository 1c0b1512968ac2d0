/* The functions that SPANK plugins call. Loaded before them, so that the system's loader binds them to these.
 *
 * What is said is written here, as plugins also do that in their own threads, children and destructors. All else is
 * handed to Python (answers.py) by name, with the plugin's handle and up to three words.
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

/* Who hears what is said: up to which level, on which open file (-1: nobody), and what lines begin with. */
struct listener { int file, level; char name[256]; };

PUBLIC struct {
    word (*answer)(const char *function, word handle, word, word, word);
    int context;
    struct listener user, log;
} flurm_spank = {.user.file = -1, .log.file = -1};

static void tell(const struct listener *to, int level, const char *name, const char *kind, const char *text)
{
    if (to->file >= 0 && level <= to->level) dprintf(to->file, "%s%s%s\n", name, kind, text);
}

static void say(int level, const char *kind, const char *format, va_list rest)
{
    int before = errno;
    char *text;

    if (level <= flurm_spank.user.level || level <= flurm_spank.log.level) {
        if (vasprintf(&text, format, rest) >= 0) {
            tell(&flurm_spank.user, level, kind ? flurm_spank.user.name : "", kind ? kind : "", text);
            tell(&flurm_spank.log, level, flurm_spank.log.name, kind ? kind : "", text);
            free(text);
        }
    }
    errno = before;
}

#define SAYS(function, level, kind) \
    PUBLIC void function(const char *format, ...) \
    { \
        va_list rest; \
        va_start(rest, format); \
        say(level, kind, format, rest); \
        va_end(rest); \
    }

SAYS(slurm_spank_log, ERROR, NULL)
SAYS(slurm_error, ERROR, "error: ")
SAYS(slurm_info, INFO, "")
SAYS(slurm_verbose, VERBOSE, "")
SAYS(slurm_debug, DEBUG, "debug:  ")
SAYS(slurm_debug2, DEBUG2, "debug2: ")
SAYS(slurm_debug3, DEBUG3, "debug3: ")

static word ask(const char *function, void *handle, word first, word second, word third)
{
    int before = errno;
    word answer = flurm_spank.answer(function, (word)handle, first, second, third);

    errno = before;
    return answer;
}

#define ASKS(name, parameters, first, second, third) \
    PUBLIC int spank_##name parameters { return (int)ask(#name, handle, (word)(first), (word)(second), (word)(third)); }

ASKS(option_register, (void *handle, void *option), option, 0, 0)
ASKS(option_getopt, (void *handle, void *option, char **argument), option, argument, 0)
ASKS(getenv, (void *handle, const char *name, char *buffer, int size), name, buffer, size)
ASKS(setenv, (void *handle, const char *name, const char *value, int replaces), name, value, replaces)
ASKS(unsetenv, (void *handle, const char *name), name, 0, 0)
ASKS(job_control_getenv, (void *handle, const char *name, char *buffer, int size), name, buffer, size)
ASKS(job_control_setenv, (void *handle, const char *name, const char *value, int replaces), name, value, replaces)
ASKS(job_control_unsetenv, (void *handle, const char *name), name, 0, 0)
ASKS(prepend_task_argv, (void *handle, int count, const char **words), count, words, 0)

PUBLIC int spank_get_item(void *handle, int item, ...)
{
    int converts = item >= FIRST_CONVERSION && item <= LAST_CONVERSION;
    word first, second = 0;
    va_list rest;

    va_start(rest, item);
    first = converts ? (word)va_arg(rest, unsigned) : (word)va_arg(rest, void *);
    if (converts || item == ARGV || item == GIDS) second = (word)va_arg(rest, void *);
    va_end(rest);
    return (int)ask("get_item", handle, item, first, second);
}

PUBLIC int spank_symbol_supported(const char *name) { return (int)ask("symbol_supported", NULL, (word)name, 0, 0); }
PUBLIC const char *spank_strerror(int number) { return (const char *)ask("strerror", NULL, number, 0, 0); }
PUBLIC int spank_context(void) { return flurm_spank.context; }
PUBLIC int spank_remote(void *handle) { return handle ? flurm_spank.context == REMOTE : -1; }
