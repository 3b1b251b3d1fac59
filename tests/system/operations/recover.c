/* Sets the members in a stopped node's directory, as go-dqlite does for its shell, LXD and MicroK8s.
 *
 * usage: recover DIR [ID ADDRESS]...      All are voters. Without members it prints the term and index of the last entry.
 */
#include <dqlite.h>

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

int main(int argc, char *argv[])
{
	struct dqlite_node_info_ext members[8];
	dqlite_node *node = NULL;
	uint64_t index, term;
	int count = 0;
	for (int i = 2; i + 1 < argc && count < 8; i += 2) {
		members[count++] = (struct dqlite_node_info_ext){sizeof *members, strtoull(argv[i], NULL, 10), (uintptr_t)argv[i + 1], 0};
	}
	int rv = dqlite_node_create(1, "1", argv[1], &node);
	if (rv == 0) {
		rv = count > 0 ? dqlite_node_recover_ext(node, members, count) : dqlite_node_describe_last_entry(node, &index, &term);
	}
	if (rv != 0) {
		fprintf(stderr, "%d %s\n", rv, dqlite_node_errmsg(node));
		return 1;
	}
	if (count == 0) {
		printf("%" PRIu64 " %" PRIu64 "\n", term, index);
	}
	dqlite_node_destroy(node);
	return 0;
}
