/* Runs messages through the decoder of a real Slurm library, one at a time.
 *
 * Arguments: the library and a slurm.conf. Input and output are big-endian records:
 *   stdin:  u8 kind, u16 message type, u16 version, u32 length, bytes
 *   stdout: i32 return code, u32 bytes consumed, u32 length, bytes
 * Kind 0 is an ordinary message body and kind 1 an accounting message. Kind 2 is an ordinary body that is also
 * packed again; the reply holds the resulting bytes.
 *
 * Slurm's headers are not used, so structure offsets are found by probing. In a newly initialised message, the type
 * and the version are adjacent and both NO_VAL16. A buffer's count of consumed bytes is the word that grows by four
 * when a u32 is unpacked. Decoded messages are never freed, because the process is short-lived.
 */
#include <arpa/inet.h>
#include <dlfcn.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MESSAGE_SIZE = 8192, OUTPUT_SIZE = 1 << 20, NO_VAL16 = 0xfffe, BUFFER_WORDS = 12 };

static void *library;

/* Slurm and its plugins log through `error`. Without this definition the name would resolve to libc's error(3). */
void error(const char *format, ...)
{
	va_list values;
	va_start(values, format);
	vfprintf(stderr, format, values);
	fputc('\n', stderr);
	va_end(values);
}

static void *require_symbol(const char *name)
{
	void *address = dlsym(library, name);
	if (!address) {
		fprintf(stderr, "no %s: %s\n", name, dlerror());
		exit(3);
	}
	return address;
}

static void read_exactly(void *to, size_t size)
{
	if (size && fread(to, size, 1, stdin) != 1)
		exit(0);
}

/* Decoders call plugins without checking that they are loaded. Some releases lack some of these functions. */
static void load_plugins(void)
{
	static const char *const names[] = {"select_g_init", "cred_g_init", "slurm_cred_init", "switch_g_init", "switch_init",
					    "gres_init", "topology_g_init", "acct_gather_energy_g_init"};
	for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
		int (*load)(int) = dlsym(library, names[i]);
		if (load && load(0))
			fprintf(stderr, "%s failed\n", names[i]);
	}
}

static size_t find_type_offset(void (*init)(void *))
{
	static uint16_t message[MESSAGE_SIZE / 2];
	init(message);
	for (size_t i = 0; i + 1 < MESSAGE_SIZE / 2; i++)
		if (message[i] == NO_VAL16 && message[i + 1] == NO_VAL16)
			return 2 * i;
	fputs("a fresh message has no number\n", stderr);
	exit(3);
}

static size_t find_count_index(void *(*create)(char *, uint32_t), int (*unpack32)(uint32_t *, void *))
{
	uint32_t value, before[BUFFER_WORDS], *buffer = create(calloc(1, 64), 64);
	memcpy(before, buffer, 32);
	unpack32(&value, buffer);
	for (size_t i = 0; i < 8; i++)
		if (buffer[i] == before[i] + 4)
			return i;
	fputs("a buffer does not count\n", stderr);
	exit(3);
}

int main(int argc, char **argv)
{
	if (argc != 3)
		return 2;
	FILE *replies = fdopen(dup(1), "wb");
	dup2(2, 1);
	library = dlopen(argv[1], RTLD_NOW | RTLD_GLOBAL);
	if (!library) {
		fprintf(stderr, "%s\n", dlerror());
		return 3;
	}
	void *(*create)(char *, uint32_t) = require_symbol("create_buf");
	int (*unpack32)(uint32_t *, void *) = require_symbol("slurm_unpack32");
	void (*init)(void *) = require_symbol("slurm_msg_t_init");
	int (*unpack)(void *, void *) = require_symbol("unpack_msg");
	int (*pack)(void *, void *) = require_symbol("pack_msg");
	int (*unpack_accounting)(void *, uint16_t, void *) = require_symbol("unpack_slurmdbd_msg");
	((void (*)(const char *))require_symbol("slurm_init"))(argv[2]);
	load_plugins();
	size_t type_offset = find_type_offset(init), count_index = find_count_index(create, unpack32), head_index = 0;
	char *marker = calloc(1, 64);
	for (void **buffer = create(marker, 64); buffer[head_index] != marker; head_index++)
		;
	static char message[MESSAGE_SIZE];
	for (;;) {
		uint8_t kind;
		uint16_t msg_type, version;
		uint32_t length, reply[3];
		read_exactly(&kind, 1), read_exactly(&msg_type, 2), read_exactly(&version, 2), read_exactly(&length, 4);
		msg_type = ntohs(msg_type), version = ntohs(version), length = ntohl(length);
		char *data = malloc(length + 1);
		read_exactly(data, length);
		uint32_t *buffer = create(data, length);
		memset(message, 0, sizeof message);
		if (kind != 1) {
			init(message);
			memcpy(message + type_offset, &msg_type, 2);
			memcpy(message + type_offset + 2, &version, 2);
			reply[0] = unpack(message, buffer);
		} else {
			reply[0] = unpack_accounting(message, version, buffer);
		}
		uint32_t consumed = buffer[count_index], written = 0;
		void **head = NULL;
		if (kind == 2 && reply[0] == 0) {
			uint32_t *output = create(calloc(1, OUTPUT_SIZE), OUTPUT_SIZE);
			head = (void **)output + head_index;
			if (pack(message, output) == 0)
				written = output[count_index];
		}
		reply[0] = htonl(reply[0]), reply[1] = htonl(consumed), reply[2] = htonl(written);
		fwrite(reply, sizeof reply, 1, replies);
		if (written)
			fwrite(*head, written, 1, replies);
		fflush(replies);
	}
}
