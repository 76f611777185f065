-- The server and the load generator of the comparison with Tarantool in throughput.py.
--
--     tarantool tarantool.lua serve PORT DIRECTORY
--     tarantool tarantool.lua fill PORT ROWS
--     tarantool tarantool.lua get|update PORT ROWS CLIENTS DEPTH SECONDS
--
-- `get` and `update` print the requests per second and their total number.

local clock, fiber, net = require('clock'), require('fiber'), require('net.box')
local command, address = arg[1], '127.0.0.1:' .. arg[2]

if command == 'serve' then
    box.cfg({ work_dir = arg[3], wal_mode = 'fsync' })
    box.schema.space.create('bench'):create_index('primary')
    box.schema.user.grant('guest', 'super')
    box.cfg({ listen = address })
    return
end

local rows = tonumber(arg[3])

local function connect()
    local connection = net.connect(address, { reconnect_after = 0.1, wait_connected = 30 })
    assert(connection:is_connected(), connection.error)
    return connection
end

if command == 'fill' then
    connect():eval([[
        box.begin()
        for key = 1, ... do box.space.bench:insert({ key, 1, 0, string.rep('x', 60) }) end
        box.commit()]], { rows })
    os.exit(0)
end

local clients, depth, seconds = tonumber(arg[4]), tonumber(arg[5]), tonumber(arg[6])
local increment, later = { { '+', 3, 1 } }, { is_async = true }
local spaces, workers, count = {}, {}, 0
for client = 1, clients do
    spaces[client] = connect().space.bench
end
local started = clock.monotonic()

-- Like a pipeline of pgbench, a client sends `depth` requests and then waits for all replies.
local function work(space)
    local replies = {}
    while clock.monotonic() < started + seconds do
        for at = 1, depth do
            local key = math.random(rows)
            replies[at] = command == 'get' and space:get(key, later)
                or space:update(key, increment, later)
        end
        for at = 1, depth do
            assert(replies[at]:wait_result())
        end
        count = count + depth
    end
end

for client, space in ipairs(spaces) do
    workers[client] = fiber.new(work, space)
    workers[client]:set_joinable(true)
end
for _, worker in ipairs(workers) do
    assert(worker:join())
end
io.write(count / (clock.monotonic() - started), ' ', count, '\n')
os.exit(0)
