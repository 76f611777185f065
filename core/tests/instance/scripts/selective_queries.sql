-- Queries that need a bounded number of rows, however large the tables of optimizer.rs are.
-- Key spans.
select * from orders where id between $1 and $1 + 9 \bind 100;
select * from orders where id < 5 or id between 100 and 105;
select * from orders where id in (1, 5, 9) or id = 700;
select * from orders where customer in (3, 4, 5) and created > 6;
select * from orders where customer = any ($1) and created >= $2 \bind {7}, 14;
select * from orders where (customer, created) > (50, 99) order by customer, created limit 10;
select * from orders where (customer, created) < ($1, $2)
    order by customer desc, created desc limit 10 \bind 50, 100;
select * from item where (orders, line) in ((1, 1), (20, 2), (300, 1));
select * from item where (orders = 1 and line = 2) or (orders = 7 and line >= 1);
select * from orders where shipped is null;
select * from orders where id = 5::bigint;
select * from orders where created > 10 and created > 20 and created < 30 and created < 2000;
select * from customer where name like 'n00001%';
select * from orders where total > 995;
select * from orders where customer = 7 or created = 100;
select * from orders where ($1::int is null or customer = $1) \bind 7;
-- The choice between indexes.
select * from orders where status = 'done' and created between 100 and 110;
select * from orders where status = 'open' and created > 0;
select * from orders where status = $1 and created > $2 \bind open, 0;
select * from orders where status = $1 and created < $2 \bind done, 20;
select * from orders where status > 'done';
select * from orders where status <= 'done' and created < 20;
select * from customer where region = 1 and name < 'n000020';
-- Order and LIMIT.
select * from orders order by created limit 10;
select * from orders where status = 'done' order by created limit 10;
select * from orders where status = 'open' order by created desc limit 5;
select * from orders where customer in (3, 4, 5) order by created desc limit 3;
select min(created), max(created) from orders;
select o.id, c.name from orders o join customer c on c.id = o.customer order by o.created limit 10;
select o.id, c.name from orders o left join customer c on c.id = o.customer
    order by o.created limit 10;
select * from orders order by id limit 10;
select * from orders where id > $1 order by id limit 10 \bind 700;
select * from orders where id < 2000 and status = 'done' order by id desc limit 10 offset 20;
select * from item where (orders, line) > (40, 1) order by orders, line limit 10;
select min(id), max(id) from orders;
select o.id, c.name from orders o join customer c on c.id = o.customer order by o.id desc limit 5;
-- Groups in order.
select customer, count(*), 10 / (count(*) - 1) from orders group by customer
    order by customer desc limit 5;
select o.id, o.status, sum(i.quantity) from orders o left join item i on i.orders = o.id
    group by o.id order by o.id desc limit 5 offset 3;
select orders, line, count(*) from item group by line, orders order by orders, count(*), line limit 5;
select distinct customer from orders order by 1 limit 10;
select customer, sum(total) from orders group by 1 having sum(total) > 10 order by 1 limit 5;
select count(*) from (select customer, count(*) from orders group by 1 limit 5) g;
select distinct on (customer) customer, id from orders order by customer, created desc limit 5;
-- Windows and merges in order.
select id, rank() over (partition by customer order by total desc) from orders
    order by customer, id limit 7;
select id, sum(total) over w, lead(total, 2) over w from orders window w as (order by created)
    order by created limit 7;
select * from (select id, row_number() over (order by id) n from orders) o where n > 9 order by id limit 3;
select created from orders union all select id from product union all select 3 order by 1 limit 9;
select customer from orders order by customer fetch first 3 rows with ties;
select * from (select id, row_number() over (order by created desc) n from orders) o where n <= 5;
select id, generate_series(1, 1) from orders order by id limit 4;
-- Joins.
select o.id from orders o join customer c on c.id = o.customer where c.email = 'c17';
select p.sku, i.quantity from item i join product p on p.id = i.product
    join orders o on o.id = i.orders join customer c on c.id = o.customer where c.email = 'c17';
select c.name from customer c join orders o on o.customer = c.id join item i on i.orders = o.id
    join product p on p.id = i.product where p.sku = 's40';
select c.name, o.id from customer c join orders o on o.customer = c.id where o.status = 'open';
select c.name, o.id from customer c left join orders o on o.customer = c.id where c.id < 6;
select * from customer c where exists
    (select from orders o where o.customer = c.id and o.status = 'open');
select * from customer where id in (select customer from orders where created < 10);
select * from orders o where status = 'open' and not exists
    (select from item i where i.orders = o.id and i.quantity > 2);
select c.id, o.id from customer c, lateral
    (select * from orders o where o.customer = c.id) o where o.created = 77;
select c.id, o.id from customer c, lateral
    (select * from orders o where o.customer = c.id order by created desc limit 1) o where c.id < 6;
select o.id from orders o left join customer c on c.id = o.customer
    join item i on i.orders = o.id where i.product = 30;
select count(*) from orders o, lateral (select * from customer c where c.id = o.customer) c
    where o.id between 10 and 30;
select c.id, o.id from customer c left join orders o on o.customer = c.id
    where o.created = 77 or o.id = 5;
select o.id from orders o join customer c on c.id = o.customer where c.id < 6 and c.id > 2;
select o.id from orders o join item i on i.orders = o.id where o.id between 7 and 9;
select * from orders where (status = 'done' or total = 5) and (customer = 7 or created = 100);
select * from orders where status = 'done' order by status, created limit 10;
select * from customer where email = 'c7' or upper(email) = 'C8';
-- Equalities and orders that follow from others.
select c.name, p.sku from customer c, orders o, product p
    where c.id = o.total and o.total = p.id and c.email = 'c1150' and p.price = 1;
select o.total, c.name from orders o join customer c on c.id = o.customer order by c.id, 1 limit 4;
select i.orders, o.total from item i join orders o on o.id = i.orders where i.line = 1
    order by i.orders desc limit 3;
-- Alternatives on several keys.
select * from orders where customer = 1 or created = 9 or customer = 20 or created = 80 or id = 7
    or customer = 31 or created = 200 or id = 300 or shipped = 55 or customer = 90 or shipped = 7;
