/* The C API under the names of cowsql, for libcowsql.so.0 and libcowsql.a: each function calls its namesake of
 * libdqlite. So a process that has both libraries has one engine, and SQLite one user that knows all its threads.
 *
 * Unless disk space is short, snapshots are not compressed, as in cowsql: a build of it without LZ4 could not read them. */
#include "cowsql.h"
#include "dqlite.h"

#define NODE(n) ((dqlite_node *)(n))
#define SERVER(server) ((dqlite_server *)(server))

/* The types of both headers come from the same sources; this is for the day when one of them is not written anew. */
_Static_assert(sizeof(cowsql_node_info) == sizeof(dqlite_node_info), "one struct");
_Static_assert(sizeof(cowsql_node_info_ext) == sizeof(dqlite_node_info_ext), "one struct");

int cowsql_version_number(void)
{
    return COWSQL_VERSION_NUMBER;
}

cowsql_node_id cowsql_generate_node_id(const char *address)
{
    return dqlite_generate_node_id(address);
}

int cowsql_node_create(cowsql_node_id id, const char *address, const char *data_dir, cowsql_node **n)
{
    dqlite_node **node = (dqlite_node **)n;
    int result = dqlite_node_create(id, address, data_dir, node);

    return result != 0 ? result : dqlite_node_set_snapshot_compression(*node, false);
}

void cowsql_node_destroy(cowsql_node *n)
{
    dqlite_node_destroy(NODE(n));
}

int cowsql_node_start(cowsql_node *n)
{
    return dqlite_node_start(NODE(n));
}

int cowsql_node_handover(cowsql_node *n)
{
    return dqlite_node_handover(NODE(n));
}

int cowsql_node_stop(cowsql_node *n)
{
    return dqlite_node_stop(NODE(n));
}

int cowsql_node_set_bind_address(cowsql_node *n, const char *address)
{
    return dqlite_node_set_bind_address(NODE(n), address);
}

const char *cowsql_node_get_bind_address(cowsql_node *n)
{
    return dqlite_node_get_bind_address(NODE(n));
}

const char *cowsql_node_errmsg(cowsql_node *n)
{
    return dqlite_node_errmsg(NODE(n));
}

int cowsql_node_set_connect_func(cowsql_node *n, int (*f)(void *arg, const char *address, int *fd), void *arg)
{
    return dqlite_node_set_connect_func(NODE(n), f, arg);
}

int cowsql_node_set_network_latency(cowsql_node *n, unsigned long long nanoseconds)
{
    return dqlite_node_set_network_latency(NODE(n), nanoseconds);
}

int cowsql_node_set_network_latency_ms(cowsql_node *t, unsigned int milliseconds)
{
    return dqlite_node_set_network_latency_ms(NODE(t), milliseconds);
}

int cowsql_node_set_failure_domain(cowsql_node *n, unsigned long long code)
{
    return dqlite_node_set_failure_domain(NODE(n), code);
}

int cowsql_node_set_snapshot_params(cowsql_node *n, unsigned int snapshot_threshold, unsigned int snapshot_trailing)
{
    return dqlite_node_set_snapshot_params(NODE(n), snapshot_threshold, snapshot_trailing);
}

int cowsql_node_set_block_size(cowsql_node *n, size_t size)
{
    return dqlite_node_set_block_size(NODE(n), size);
}

int cowsql_node_enable_role_management(cowsql_node *n)
{
    return dqlite_node_enable_role_management(NODE(n));
}

int cowsql_node_set_target_voters(cowsql_node *n, int voters)
{
    return dqlite_node_set_target_voters(NODE(n), voters);
}

int cowsql_node_set_target_standbys(cowsql_node *n, int standbys)
{
    return dqlite_node_set_target_standbys(NODE(n), standbys);
}

int cowsql_node_set_auto_recovery(cowsql_node *n, bool enabled)
{
    return dqlite_node_set_auto_recovery(NODE(n), enabled);
}

int cowsql_node_recover(cowsql_node *n, cowsql_node_info *infos, int n_info)
{
    return dqlite_node_recover(NODE(n), (dqlite_node_info *)infos, n_info);
}

int cowsql_node_recover_ext(cowsql_node *n, cowsql_node_info_ext *infos, int n_info)
{
    return dqlite_node_recover_ext(NODE(n), (dqlite_node_info_ext *)infos, n_info);
}

int cowsql_server_create(const char *path, cowsql_server **server)
{
    dqlite_server **created = (dqlite_server **)server;
    int result = dqlite_server_create(path, created);

    return result != 0 ? result : dqlite_server_set_snapshot_compression(*created, false);
}

int cowsql_server_set_address(cowsql_server *server, const char *address)
{
    return dqlite_server_set_address(SERVER(server), address);
}

int cowsql_server_set_auto_bootstrap(cowsql_server *server, bool on)
{
    return dqlite_server_set_auto_bootstrap(SERVER(server), on);
}

int cowsql_server_set_auto_join(cowsql_server *server, const char *const *addrs, unsigned int n)
{
    return dqlite_server_set_auto_join(SERVER(server), addrs, n);
}

int cowsql_server_set_bind_address(cowsql_server *server, const char *addr)
{
    return dqlite_server_set_bind_address(SERVER(server), addr);
}

int cowsql_server_set_connect_func(cowsql_server *server, cowsql_connect_func f, void *arg)
{
    return dqlite_server_set_connect_func(SERVER(server), f, arg);
}

int cowsql_server_start(cowsql_server *server)
{
    return dqlite_server_start(SERVER(server));
}

cowsql_node_id cowsql_server_get_id(cowsql_server *server)
{
    return dqlite_server_get_id(SERVER(server));
}

int cowsql_server_handover(cowsql_server *server)
{
    return dqlite_server_handover(SERVER(server));
}

int cowsql_server_stop(cowsql_server *server)
{
    return dqlite_server_stop(SERVER(server));
}

void cowsql_server_destroy(cowsql_server *server)
{
    dqlite_server_destroy(SERVER(server));
}
